// As much of Phoenix's channel protocol as this page needs, so that it runs without a build step.
// An application uses `Socket` and `Presence` of npm's `phoenix` instead.

const HEARTBEAT_MS = 15_000;
const RETRY_MS = 1_000;

// Join a topic, also after each lost connection. `payload()` is what `authorize` gets.
// `onSync` gets a Map of each key to its metas. `onTrouble` gets the reason of a refusal, or null
// for a lost connection. Returns a function that sends the payload again.
export function join(topic, { payload, onSync, onTrouble }) {
  const people = new Map();
  let socket;
  let ref = 0;

  function send(to, event, body) {
    if (socket.readyState !== WebSocket.OPEN) return;
    socket.send(JSON.stringify([to === topic ? "1" : null, String(++ref), to, event, body]));
  }

  function apply({ joins, leaves }) {
    for (const [key, { metas }] of Object.entries(joins)) {
      people.set(key, [...(people.get(key) ?? []), ...metas]);
    }
    for (const [key, { metas }] of Object.entries(leaves)) {
      const gone = new Set(metas.map((meta) => meta.phx_ref));
      const rest = (people.get(key) ?? []).filter((meta) => !gone.has(meta.phx_ref));
      if (rest.length) people.set(key, rest);
      else people.delete(key);
    }
    onSync(people);
  }

  function receive([, , , event, body]) {
    if (event === "presence_state") {
      people.clear();
      apply({ joins: body, leaves: {} });
    } else if (event === "presence_diff") {
      apply(body);
    } else if (event === "phx_error") {
      socket.close();
    } else if (body.status === "error") {
      onTrouble(body.response.reason);
    }
  }

  function connect() {
    socket = new WebSocket(`${location.origin.replace("http", "ws")}/socket/websocket?vsn=2.0.0`);
    socket.onopen = () => send(topic, "phx_join", payload());
    socket.onmessage = (message) => receive(JSON.parse(message.data));
    socket.onclose = () => {
      onTrouble(null);
      setTimeout(connect, RETRY_MS);
    };
  }

  connect();
  setInterval(() => send("phoenix", "heartbeat", {}), HEARTBEAT_MS);
  return () => send(topic, "update", payload());
}
