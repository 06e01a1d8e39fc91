// Prints what a client of Phoenix sees, and answers "ping". Usage: node chat_client.js PACKAGE URL USER
const [library, url, name] = process.argv.slice(2);
const { Socket } = require(library);

const socket = new Socket(url, { transport: WebSocket, params: { user: name } });
socket.onClose((event) => console.log("closed", event.code));
socket.connect();
const channel = socket.channel("chat", { name });
channel.on("presence_state", (state) => console.log("list", ...Object.keys(state)));
channel.on("ping", () => channel.push("pong", { name }));
channel.join();
