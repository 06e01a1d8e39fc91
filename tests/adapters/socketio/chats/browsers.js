// Clients of npm's socket.io-client. Each line of stdin is a command; each line of stdout is JSON.
const { createHash } = require("node:crypto");
const { createInterface } = require("node:readline");
const { io } = require("socket.io-client");

const sockets = {};
const sha256 = (bytes) => createHash("sha256").update(bytes).digest("hex");
const shown = (value) => (Buffer.isBuffer(value) ? { sha256: sha256(value) } : value);
const meant = (value) => (value?.base64 ? Buffer.from(value.base64, "base64") : value);
const print = (line) => console.log(JSON.stringify(line));

const commands = {
  connect: (name, url, transport) =>
    new Promise((resolve, reject) => {
      const socket = io(url, { transports: [transport], forceNew: true, reconnection: false });
      sockets[name] = socket;
      socket.on("connect", () => resolve(socket.id));
      socket.on("connect_error", reject);
      socket.on("disconnect", (reason) => print({ name, heard: { disconnect: reason } }));
      socket.on("said", (data) => print({ name, heard: shown(data) }));
      socket.on("question", (data, answer) => answer([name, data]));
    }),
  call: async (name, event, ...data) =>
    shown(await sockets[name].emitWithAck(event, ...data.map(meant))),
};

createInterface({ input: process.stdin }).on("line", (line) => {
  const [number, command, ...values] = JSON.parse(line);
  commands[command](...values).then(
    (result) => print({ number, result: Array.isArray(result) ? result.map(shown) : result }),
    (error) => print({ number, error: String(error) }),
  );
});
