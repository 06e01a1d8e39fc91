// The browsers of the benchmark `browsers`, with Phoenix's own client and its default timers.
// Usage: node tabs.js URL SOCKETS TOPICS EACH PATIENCE_SECONDS
// Each line of the input names a step, followed by its numeric arguments.
// Its result is a line with that name and a JSON object.
const { Socket, Presence } = require("phoenix");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");
const transport = require("ws"); // it offers compression, as browsers do

const url = process.argv[2];
const [sockets, topics, each, patience] = process.argv.slice(3).map(Number);
const tabs = [];
let timeouts = 0;
let visitors = 0;
let diffs = 0;
let messages = 0;

function openRoom(socket, topic, name) {
  const channel = socket.channel(topic, { name });
  channel.on("presence_diff", () => diffs++);
  channel.on("said", () => messages++);
  return { name, channel, presence: new Presence(channel) };
}

async function connect() {
  for (let number = 0; number < sockets; number++) {
    const socket = new Socket(url, { transport });
    await new Promise((resolve) => {
      socket.onOpen(resolve);
      socket.connect();
    });
    const name = `user-${number}`;
    const rooms = Array.from({ length: each }, (_, it) =>
      openRoom(socket, `room:${(number * each + it) % topics}`, name),
    );
    tabs.push({ socket, rooms });
  }
  return {};
}

const rooms = () => tabs.flatMap((tab) => tab.rooms);

async function untilNone(count) {
  const began = performance.now();
  const seconds = () => (performance.now() - began) / 1000;
  while (count() && seconds() < patience) await sleep(250);
  return { seconds: seconds(), left: count(), timeouts, diffs };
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
    socket.onClose(() => tabs.some((tab) => tab.socket === socket) && timeouts++);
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

// In turn, a user leaves a room and a new user joins it on the same socket.
async function churn(pairs, perSecond) {
  const began = performance.now();
  let topic;
  for (let number = 0; number < 2 * pairs; number++) {
    await sleep(Math.max(0, began + (number * 1000) / perSecond - performance.now()));
    const tab = tabs[Math.floor(number / 2) % tabs.length];
    if (number % 2) {
      tab.rooms.push(openRoom(tab.socket, topic, `visitor-${visitors++}`));
      tab.rooms.at(-1).channel.join(patience * 1000);
    } else {
      const { channel } = tab.rooms.pop();
      topic = channel.topic;
      channel.leave();
    }
  }
  return agree();
}

// Send messages one at a time to a room that all tabs share.
async function broadcast(count) {
  for (let number = 0; number < count; number++) {
    const expected = messages + rooms().length;
    rooms()[0].channel.push("said", { number });
    while (messages < expected) await sleep(5);
  }
  return { messages };
}

async function main() {
  const steps = { connect, join, agree, halve, joinPatiently, churn, broadcast };
  for await (const line of createInterface({ input: process.stdin })) {
    const [step, ...numbers] = line.split(" ");
    console.log(step, JSON.stringify(await steps[step](...numbers.map(Number))));
  }
  process.exit();
}

main();
