// Uses npm's `consul` with the registry at `consul:8500`, from the address in the first argument.
const http = require("node:http");
const Consul = require("consul");

const address = process.argv[2];
const consul = new Consul({ host: "consul" });
const server = http.createServer((_, response) => response.end());

async function main() {
  const before = await consul.catalog.service.list();
  await new Promise((resolve) => server.listen(8080, address, resolve));
  const check = { http: `http://${address}:8080/`, interval: "1s", timeout: "1s" };
  await consul.agent.service.register({ name: "cart", address, port: 8080, check });
  const watch = consul.watch({ method: consul.health.service, options: { service: "cart", passing: true } });
  const [found] = await new Promise((resolve, reject) => {
    watch.on("error", reject);
    watch.on("change", (rows) => rows.length && resolve(rows));
  }).finally(() => watch.end());
  await consul.agent.service.deregister("cart");
  console.log(JSON.stringify([before, found.Service.Address, await consul.agent.service.list()]));
}

main().finally(() => {
  consul.destroy();
  server.close();
});
