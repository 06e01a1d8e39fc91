// The browsers of the benchmark `browsers`, with Phoenix's own client and its default timers.
// Usage: node tabs.js URL SOCKETS TOPICS EACH PATIENCE_SECONDS
// Each line of the input names a step. Its result is a line with that name and a JSON object.
const { Socket, Presence } = require("phoenix");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const transport = require("ws"); // it offers compression, as browsers do

const url = process.argv[2];
const [sockets, topics, each, patience] = process.argv.slice(3).map(Number);
const tabs = [];
let timeouts = 0;

async function connect() {
  for (let number = 0; number < sockets; number++) {
    const socket = new Socket(url, { transport });
    await new Promise((resolve) => {
      socket.onOpen(resolve);
      socket.connect();
    });
    const name = `user-${number}`;
    const rooms = Array.from({ length: each }, (_, it) => {
      const channel = socket.channel(`room:${(number * each + it) % topics}`, { name });
      return { name, channel, presence: new Presence(channel) };
    });
    tabs.push({ socket, rooms });
  }
  return {};
}

const rooms = () => tabs.flatMap((tab) => tab.rooms);

async function untilNone(count) {
  const began = performance.now();
  const seconds = () => (performance.now() - began) / 1000;
  while (count() && seconds() < patience) await sleep(250);
  return { seconds: seconds(), left: count(), timeouts };
}

// Without `timeout`, a join has the client's default.
function join(timeout) {
  for (const { channel } of rooms()) channel.join(timeout).receive("timeout", () => timeouts++);
  return untilNone(() => rooms().filter(({ channel }) => channel.state !== "joined").length);
}

// Give up neither a join nor a socket. One that is closed all the same counts as a timeout.
function joinPatiently() {
  for (const { socket } of tabs) {
    socket.heartbeatTimeout = () => {};
    socket.onClose(() => timeouts++);
  }
  return join(patience * 1000);
}

// Wait until the open tabs see exactly each other.
async function agree() {
  const expected = {};
  for (const { name, channel } of rooms()) (expected[channel.topic] ??= []).push(name);
  for (const names of Object.values(expected)) names.sort();
  const isWrong = ({ channel, presence }) => {
    const shown = presence.list((key, { metas }) => metas.map(() => key)).flat();
    return shown.sort().join() !== expected[channel.topic].join();
  };
  return { ...(await untilNone(() => rooms().filter(isWrong).length)), expected };
}

function halve() {
  for (const { socket } of tabs.splice(Math.floor(tabs.length / 2))) socket.disconnect();
  return agree();
}

async function main() {
  const steps = { connect, join, agree, halve, joinPatiently };
  for await (const step of createInterface({ input: process.stdin })) {
    console.log(step, JSON.stringify(await steps[step]()));
  }
  process.exit();
}

main();
