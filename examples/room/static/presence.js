// As much of Phoenix's channel protocol as this page needs, so that it runs without a build step.
// An application uses `Socket` and `Presence` of npm's `phoenix` instead.

const HEARTBEAT_MS = 15_000;
const RETRY_MS = 1_000;
const REPLY_MS = 10_000; // after which the server counts as away

// Join a topic, also after each lost connection. `payload()` is what `authorize` gets.
// `onSync` gets a Map of each key to its metas. `onTrouble` gets the reason of a refusal, or null
// for a lost connection. `onMessage` gets the event and the payload of each broadcast, and `missed`
// where some may be lacking. Returns `push(event, payload)`, whose promise fails as `onTrouble` does.
// `token` is what `auth_token` returns. After a failed handshake, `shouldRetry()` is awaited.
export function join(topic, { token, shouldRetry, payload, onSync, onTrouble, onMessage }) {
  const people = new Map();
  const waiting = new Map(); // the requests that have no reply yet, by their refs
  let socket;
  let ref = 0;
  let hasJoined = false;

  function request(to, event, body) {
    return new Promise((resolve, reject) => {
      if (socket.readyState !== WebSocket.OPEN) return reject(null);
      const timer = setTimeout(() => {
        reject(null);
        onTrouble(null);
        socket.close(); // a browser reports that only when the server answers, or a minute later
      }, REPLY_MS);
      waiting.set(String(++ref), { resolve, reject, timer });
      socket.send(JSON.stringify([to === topic ? "1" : null, String(ref), to, event, body]));
    });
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

  function receive([, answered, , event, body]) {
    if (event === "phx_reply") {
      const { resolve, reject, timer } = waiting.get(answered);
      clearTimeout(timer);
      waiting.delete(answered);
      if (body.status === "ok") resolve();
      else reject(body.response.reason);
    } else if (event === "presence_state") {
      if (hasJoined) onMessage("missed", {}); // nothing is kept for a tab that was not connected
      hasJoined = true;
      people.clear();
      apply({ joins: body, leaves: {} });
    } else if (event === "presence_diff") {
      apply(body);
    } else if (event === "phx_error") {
      socket.close();
    } else {
      onMessage(event, body);
    }
  }

  function connect() {
    const url = `${location.origin.replace("http", "ws")}/socket/websocket?vsn=2.0.0`;
    let wasOpen = false;
    socket = new WebSocket(url, ["phoenix", `base64url.bearer.phx.${btoa(token).replaceAll("=", "")}`]);
    socket.onopen = () => {
      wasOpen = true;
      request(topic, "phx_join", payload()).catch(onTrouble);
    };
    socket.onmessage = (message) => receive(JSON.parse(message.data));
    socket.onclose = async () => {
      for (const { reject, timer } of waiting.values()) {
        clearTimeout(timer);
        reject(null);
      }
      waiting.clear();
      onTrouble(null);
      if (wasOpen || (await shouldRetry())) setTimeout(connect, RETRY_MS);
    };
  }

  connect();
  setInterval(() => request("phoenix", "heartbeat", {}).catch(() => {}), HEARTBEAT_MS);
  return (event, body) => request(topic, event, body);
}
