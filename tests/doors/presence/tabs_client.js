// Opens a tab for each line of input, {name, user, urls, watch}, and prints what happens to it.
const { Presence, Socket } = require("phoenix");

function openTab({ name, user, urls, watch }) {
  let attempts = 0;
  let joins = 0;
  // Like a load balancer, this sends each connection to the next server.
  function transport(url) {
    return new WebSocket(url.replace(urls[0], urls[attempts++ % urls.length]));
  }
  const socket = new Socket(urls[0], { transport, params: { user } });
  socket.onClose((event) => console.log(name, "closed", event.code));
  socket.connect();

  const channel = socket.channel("tabs", () => (watch ? { watch } : { name: user, attempts }));
  const presence = new Presence(channel);
  presence.onSync(() => {
    const users = presence.list((key, { metas }) => `${key}:${metas.map((it) => it.attempts)}`);
    console.log(name, "list", ...users.sort());
  });
  channel.join().receive("ok", () => console.log(name, "joined", ++joins));
}

require("readline")
  .createInterface({ input: process.stdin })
  .on("line", (line) => openTab(JSON.parse(line)));
