// Phoenix's own client: two users on two hosts talk, and a server listens at a door.
// Usage: node room_client.js URL URL TOKEN TOKEN DOOR
const { Socket } = require("phoenix");

const [first, second, aliceToken, bobToken, door] = process.argv.slice(2);

const reply = (push) =>
  new Promise((resolve, reject) =>
    push.receive("ok", resolve).receive("error", reject).receive("timeout", () => reject("timeout")),
  );

async function enter(url, name, payload, authToken) {
  const socket = new Socket(url, { authToken, timeout: 30_000 });
  socket.connect();
  const channel = socket.channel("room-demo:lobby", payload);
  const heard = [];
  channel.on("new_msg", (message) => heard.push(message));
  channel.on("missed", () => heard.push("missed"));
  const hears = (count) =>
    new Promise((resolve) => {
      const look = () => heard.length >= count && resolve();
      channel.on("new_msg", look);
      look();
    });
  await reply(channel.join());
  return { name, heard, hears, say: (text) => reply(channel.push("new_msg", { text, name: "forged" })) };
}

async function main() {
  const all = [
    await enter(first, "alice", { name: "forged" }, aliceToken),
    await enter(second, "bob", { name: "forged" }, bobToken),
    await enter(door, "server", { broadcasts: true }),
  ];
  const [alice, bob] = all;
  await alice.say("hello");
  await Promise.all(all.map((it) => it.hears(1)));
  await bob.say("").catch(({ reason }) => console.log(reason));
  await bob.say('<b>"Zoë"\n🦉');
  await Promise.all(all.map((it) => it.hears(2)));
  for (const { name, heard } of all) console.log(name, JSON.stringify(heard));
  process.exit(0);
}

main();
