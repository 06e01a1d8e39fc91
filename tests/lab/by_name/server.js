// An instance: it records the id of each POST before it works on it, and answers with its host.
const {appendFileSync} = require("node:fs");
const {createServer} = require("node:http");
const {hostname} = require("node:os");

const server = createServer((request, response) => {
  if (request.method === "POST") appendFileSync("/srv/served", `${request.url.slice(1)}\n`);
  if (request.url === "/stream") return response.write("open\n");
  request.resume().on("end", () => setTimeout(() => response.end(hostname()), 20));
}).listen(Number(process.argv[2]));
process.on("SIGTERM", () => server.close());
