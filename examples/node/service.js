// A web server that registers itself over the agent's local socket. Its instance ends with this
// process, even after `kill -9`, so it needs no health check and no code to deregister.
//
//     npm install zeromq @msgpack/msgpack
//     node service.js [PORT [ADDRESS]]        # by default a free port of 127.0.0.1
//
// It uses the host's agent, or the one in DISCO_SOCKET, which `discoctl dev` prints.
//
// It registers once. The instance survives a restart or a crash of the agent, but not
// `discoctl leave` or the loss of the state directory. To come back from those, see
// `discoctl manual 'local-api#repeating-a-registration'`.

const http = require("node:http");
const { decode, encode } = require("@msgpack/msgpack");
const { Dealer } = require("zeromq");

const SOCKET = process.env.DISCO_SOCKET || "/run/discoagent/agent.sock";
const API_VERSION = 1;
const REQUEST_NUMBER = 1;
const STATUS_ERROR = 1;

async function register(instance) {
  // Without a timeout, ZeroMQ would wait for an absent agent for ever.
  const agent = new Dealer({ receiveTimeout: 10_000, linger: 0 });
  try {
    agent.connect(`ipc://${SOCKET}`);
    await agent.send(encode([API_VERSION, REQUEST_NUMBER, "register", instance]));
    const [answer] = await agent.receive();
    const [, status, body] = decode(answer);
    if (status === STATUS_ERROR) throw new Error(body.message);
  } finally {
    agent.close(); // the instance belongs to the process, not to the connection
  }
}

const server = http.createServer((request, response) => response.end("hello\n"));

server.listen(Number(process.argv[2] ?? 0), process.argv[3] ?? "127.0.0.1", async () => {
  const { address, port } = server.address();
  try {
    await register({ service: "hello", address, port });
    console.log(`registered hello on port ${port}`);
  } catch (error) {
    const cause = error.code === "EAGAIN" ? `no agent answers at ${SOCKET}` : error.message;
    console.error(`cannot register: ${cause}`);
    process.exit(1);
  }
});
