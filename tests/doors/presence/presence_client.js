// Two users of Phoenix's own client in one topic. Usage: node presence_client.js URL PLACE [TOKEN]
const { Socket, Presence } = require("phoenix");
const { isDeepStrictEqual } = require("node:util");

const [url, place, authToken] = process.argv.slice(2);

const reply = (push) =>
  new Promise((resolve, reject) =>
    push.receive("ok", resolve).receive("error", reject).receive("timeout", () => reject("timeout")),
  );

async function enter(name) {
  const socket = new Socket(url, { authToken, heartbeatIntervalMs: 5000 });
  socket.onError((error) => {
    throw new Error(error.message);
  });
  socket.connect();
  const channel = socket.channel("room:1", { name, away: false });
  const presence = new Presence(channel);
  const set = (away) =>
    reply(
      place === "door"
        ? channel.push("track", { id: "me", key: name, meta: { away } })
        : channel.push("update", { name, away }),
    );
  const shown = () =>
    Object.fromEntries(presence.list((key, { metas }) => [key, metas.map((meta) => meta.away)]));
  const sees = (expected) =>
    new Promise((resolve) => {
      const look = () => isDeepStrictEqual(shown(), expected) && resolve();
      presence.onSync(look);
      look();
    }).then(() => console.log(name, "sees", JSON.stringify(expected)));
  await reply(channel.join());
  if (place === "door") await set(false);
  return { socket, channel, set, sees };
}

async function main() {
  const alice = await enter("alice");
  const bob = await enter("bob");
  await bob.sees({ alice: [false], bob: [false] });
  await bob.set(true);
  await alice.sees({ alice: [false], bob: [true] });
  await new Promise((resolve) => alice.socket.ping(resolve));
  await reply(alice.channel.push("shout", {})).catch(({ reason }) => console.log(reason));
  bob.channel.leave();
  await alice.sees({ alice: [false] });
  const carol = await enter("carol");
  await carol.sees({ alice: [false], carol: [false] });
  alice.socket.disconnect();
  await carol.sees({ carol: [false] });
  console.log("done");
  process.exit(0);
}

main();
