// Many users of Phoenix's own client in one topic, over links with delay.
// Usage: node presence_crowd.js URL PLACE SCENARIO [SEED]
const { Socket, Presence } = require("phoenix");
const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");
const { isDeepStrictEqual } = require("node:util");
const WebSocket = require("ws");

const [url, place, scenario, seed = 1] = process.argv.slice(2);
const DELAY_MS = 20; // in each direction
const DEADLINE_MS = 40_000;

let randomState = Number(seed);
const randomBelow = (limit) => (randomState = (randomState * 48271) % 2147483647) % limit;

// While `withheld` is an array, incoming frames stay in it.
class DelayedLink extends WebSocket {
  withheld = null;

  constructor(address) {
    super(address, { perMessageDeflate: false });
  }

  send(frame) {
    setTimeout(() => super.send(frame), DELAY_MS);
  }

  emit(event, ...rest) {
    if (event !== "message") return super.emit(event, ...rest);
    if (this.withheld) this.withheld.push(rest);
    else setTimeout(() => super.emit(event, ...rest), DELAY_MS);
    return true;
  }

  release() {
    const frames = this.withheld;
    this.withheld = null;
    for (const frame of frames) this.emit("message", ...frame);
  }
}

class Tab {
  version = 0;
  channel = null;

  constructor(name) {
    this.name = name;
    this.socket = new Socket(url, { transport: DelayedLink, timeout: DEADLINE_MS });
    this.socket.onClose(() => assert.fail(`the socket of ${name} was closed`));
    this.socket.connect();
  }

  join() {
    this.leave();
    this.channel = this.socket.channel("crowd", { name: this.name, version: ++this.version });
    this.presence = new Presence(this.channel);
    this.channel.join();
    if (place === "door") this.update();
  }

  update() {
    const { name } = this;
    const version = ++this.version;
    if (place === "door") this.channel.push("track", { id: "me", key: name, meta: { version } });
    else this.channel.push("update", { name, version });
  }

  leave() {
    this.channel?.leave();
    this.channel = null;
  }

  shown() {
    const versions = (key, { metas }) => metas.map(({ version }) => `${key} ${version}`);
    return this.presence.list(versions).flat().sort();
  }
}

async function until(condition, explain = () => assert.fail(`timed out: ${condition}`)) {
  const end = performance.now() + DEADLINE_MS;
  while (!condition()) {
    if (performance.now() > end) explain();
    await sleep(50);
  }
}

// Wait until each joined tab lists exactly the last version of each joined tab.
function agree(tabs) {
  const joined = tabs.filter((tab) => tab.channel);
  const expected = joined.map(({ name, version }) => `${name} ${version}`).sort();
  const wrong = () => joined.find((tab) => !isDeepStrictEqual(tab.shown(), expected));
  return until(
    () => !wrong(),
    () => assert.deepEqual(wrong().shown(), expected),
  );
}

async function fillRoom(size, keys) {
  const tabs = [];
  for (let number = 0; number < size; number++) {
    tabs.push(new Tab(`user-${number % keys}`));
    await new Promise((resolve) => tabs[number].socket.onOpen(resolve));
  }
  for (const tab of tabs) tab.join();
  await agree(tabs);
  return tabs;
}

async function largeRoom() {
  const tabs = await fillRoom(400, 390);
  for (let round = 0; round < 4; round++) {
    for (let step = 0; step < 100; step++) {
      // A few tabs make most changes, so that one meta changes several times within a pause.
      const tab = tabs[randomBelow(randomBelow(3) ? 12 : tabs.length)];
      tab[tab.channel ? ["update", "update", "leave", "join"][randomBelow(4)] : "join"]();
      await sleep(randomBelow(12));
    }
    await agree(tabs);
  }
}

async function smallRoom() {
  const tabs = await fillRoom(50, 50);
  const [typist, returning] = tabs;
  const seen = tabs.map(({ presence }) => {
    const versions = [];
    presence.onJoin((_key, _current, { metas }) => versions.push(...metas.map((it) => it.version)));
    return versions;
  });
  const sent = Array.from({ length: 30 }, () => {
    typist.update();
    return typist.version;
  });
  await agree(tabs);
  for (const versions of seen) assert.deepEqual(versions, sent);

  // A diff of the old channel is still in flight when the tab joins again.
  const link = returning.socket.conn;
  link.withheld = [];
  returning.update();
  await until(() => link.withheld.some(([frame]) => frame.includes("presence_diff")));
  returning.join();
  link.release();
  await agree(tabs);
}

({ largeRoom, smallRoom })[scenario]().then(() => {
  console.log("done");
  process.exit(0);
});
