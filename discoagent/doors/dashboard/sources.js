/* -- where the data comes from ---------------------------------------------------------------- */

const wanted = new Set(); // nodes whose evidence is to be fetched
const link = {answered: null, failed: false, due: 0, stale: 0, error: ""}; // `due`: when the next question is asked
let token = "";
const pause = ms => new Promise(resolve => setTimeout(resolve, ms));

function begin() {
  if (ready) return;
  ready = true;
  $("gate").hidden = true;
  document.body.classList.remove("gated");
  for (const part of [
    $("figures"),
    $("past"),
    document.querySelector("main"),
    document.querySelector("footer"),
    $("verdict"),
  ])
    part.hidden = false;
  route();
  setInterval(tick, 1000);
}

let ticks = 0;
function tick() {
  if (++ticks % 5 === 0)
    for (const service of view.services.values())
      if (service.verdict?.level || service.lost.size) service.changed = true; // its age
  changed();
}

function showStatus() {
  set($("cluster"), status.cluster ?? "discoagent");
  set(
    $("seen"),
    [
      status.datacenter && `datacenter ${status.datacenter}`,
      status.node && `seen from ${status.node}`,
    ]
      .filter(Boolean)
      .join(", "),
  );
}

function showLink() {
  const silent = link.answered === null ? 0 : Date.now() - link.answered,
    away = silent > 2500 && (link.failed || Date.now() > link.due + 2500),
    stale = link.stale > 2500;
  const [names, text] = frozen
    ? ["wait", `Saved ${stamp(frozen)}`]
    : away
      ? ["away", `No connection for ${span(silent)}`]
      : stale
        ? ["away", `Stale for ${span(link.stale)}`]
        : ["live", "Live"];
  look($("link"), names);
  set($("link"), text);
  const notice = frozen
    ? ""
    : away
      ? `discoagent-http does not answer${link.error ? ` (${link.error})` : ""}. The page shows the state of ${clock(now() - silent)} and connects again by itself.`
      : stale
        ? "The agent on this host does not answer. The page shows what it last reported, and continues when the agent is back."
        : status.overloaded
          ? "This agent is overloaded: it needs more CPU time. Nodes shown as suspect may be well."
          : status.isolated
            ? "This agent gets no messages from most of its peers: it may be cut off. Nodes shown as suspect may be well."
            : status.ready === false
              ? "The agent is not ready yet: instances of other nodes may be missing."
              : "";
  hide($("notice"), !notice);
  set($("notice"), notice);
}

async function request(path, headers = {}, signal = undefined) {
  const response = await fetch(path, {
    cache: "no-store",
    signal,
    headers: token ? {...headers, Authorization: `Bearer ${token}`} : headers,
  });
  if (response.ok) return response;
  const error = (await response.json().catch(() => ({}))).error ?? {};
  if (error.kind === "token") await gate();
  throw new Error(error.message ?? `status ${response.status}`);
}
const ask = async path => (await request(path)).json();

/** Ask for the token; every request waits until it is given. */
let asking = null;
function gate() {
  if (asking) return asking;
  const refused = token !== "";
  $("gate").hidden = false;
  document.body.classList.add("gated");
  for (const part of [
    $("verdict"),
    $("past"),
    document.querySelector("main"),
    document.querySelector("footer"),
    $("notice"),
  ])
    part.hidden = true;
  set($("gate").querySelector(".bad"), refused ? "discoagent-http refused this token." : "");
  set($("link"), "Locked");
  $("token").focus();
  asking = new Promise(resolve => {
    $("gate").querySelector("form").onsubmit = event => {
      event.preventDefault();
      sessionStorage.setItem("token", (token = $("token").value.trim()));
      $("token").value = "";
      asking = null;
      resolve();
    };
  });
  return asking;
}

async function pollMembers() {
  for (;;) {
    const began = performance.now();
    try {
      const [response, found] = await Promise.all([request("v1/members"), ask("v1/status")]);
      takeMembers(await response.json());
      status = found;
      link.answered = Date.now();
      link.failed = false;
      link.stale = Number(response.headers.get("X-Disco-Stale-Ms") ?? 0);
      showStatus();
      pollDatacenters();
      for (const name of [...wanted].slice(0, 10)) {
        wanted.delete(name);
        ask(`v1/why/${encodeURIComponent(name)}`).then(
          it => {
            takeEvidence(name, it);
            changed();
          },
          () => {},
        );
      }
    } catch (error) {
      link.error = error.message;
      link.failed = true;
      if (!ready) set($("deck"), `${upper(error.message)}.`);
    }
    changed();
    const took = performance.now() - began; // a large cluster is asked less often
    const rest = Math.min(Math.max(document.hidden ? 5000 : 1000, took * 10), 15_000);
    link.due = Date.now() + rest;
    await pause(rest);
  }
}

/** Fetch the states of the datacenters. The answer can take seconds, so nothing waits for it. */
let datacentersAsked = false;
async function pollDatacenters() {
  if (datacentersAsked || link.stale || status.ready === false) return; // a starting agent may not know its gateways
  datacentersAsked = true;
  try {
    // An agent keeps the other datacenters when its last gateway leaves.
    const hasGateway = status.gateways?.length,
      mayKnow = datacenters?.length !== 0;
    const found = hasGateway || mayKnow ? await ask("v1/datacenters") : [];
    datacenters = hasGateway || found.length > 1 ? found : [];
  } catch {
    datacenters = datacenters?.some(isTroubled) ? datacenters : null;
  } // good news expires, bad news stays
  datacentersAsked = false;
  changed();
}

/** Follow the events; after a break the agent sends what was missed since the last one. */
async function follow() {
  let last = "",
    delay = 250;
  for (;;) {
    try {
      const stop = new AbortController();
      let silence = setTimeout(() => stop.abort(), 45_000);
      const response = await request("v1/watch", last ? {"Last-Event-ID": last} : {}, stop.signal);
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      const stream = new Stream(!last);
      for (let rest = ""; ;) {
        const {done, value} = await reader.read();
        if (done) break;
        clearTimeout(silence);
        silence = setTimeout(() => stop.abort(), 45_000);
        const blocks = (rest + value).split("\n\n");
        rest = blocks.pop();
        for (const block of blocks) {
          const fields = Object.fromEntries(
            block
              .split("\n")
              .map(line => [
                line.slice(0, line.indexOf(":")),
                line.slice(line.indexOf(":") + 1).trim(),
              ]),
          );
          if (fields.data) stream.take(JSON.parse(fields.data));
          if (fields.id) last = fields.id;
          delay = 250;
        }
      }
      clearTimeout(silence);
    } catch (error) {
      link.error = error.message;
    }
    await pause((delay = Math.min(delay * 2, 5000)));
  }
}

/** One connection: what is present comes first, as `added` without a cause; then every change. */
class Stream {
  synced = false;
  doubtful = new Map(); // instances that are gone unless the agent names them before `synced`
  constructor(whole) {
    if (whole) this.doubt(null);
  }
  doubt(node) {
    for (const service of present.services.values())
      for (const it of service.items.values())
        if (node === null || it.node === node) this.doubtful.set(nameOf(it), it);
  }
  take(event) {
    if (event.kind === "reset") this.doubt(event.node);
    else if (event.kind === "synced") {
      for (const it of this.doubtful.values()) present.drop(it);
      this.doubtful.clear();
      if (!this.synced)
        skew =
          Math.abs(Date.parse(event.at) - Date.now()) > 2000
            ? Date.parse(event.at) - Date.now()
            : 0;
      if (!this.synced) recall();
      this.synced = true;
    } else {
      this.doubtful.delete(nameOf(event.instance ?? event.before));
      present.take(event);
      if (event.cause) record({...event, t: this.synced ? now() : Date.parse(event.at)});
      if (moment !== null) return;
    }
    changed();
  }
}

/** Fetch the record of the agent: ten minutes of a busy cluster, more of a quiet one. */
async function recall() {
  try {
    for (const [since, enough] of [
      ["10m", 1000],
      ["1h", 50],
      ["24h", 0],
    ]) {
      const found = await ask(`v1/history?since=${since}`);
      if (found.length < enough) continue;
      const last = found.length ? Date.parse(found.at(-1).seen_at) : 0;
      learn(
        found
          .map(it => ({...it, t: Date.parse(it.seen_at)}))
          .concat(
            log.filter(
              it =>
                it.t > last && !found.some(other => other.at === it.at && other.kind === it.kind),
            ),
          ),
      );
      break;
    }
  } catch (error) {
    link.error = error.message;
  }
  for (const it of present.nodes.values()) if (it.state !== "alive") wanted.add(it.node);
  for (const it of feed)
    if (it.ofNode) wanted.add((it.events[0].instance ?? it.events[0].before).node);
  begin();
  changed();
}

/** Fetch what the agent alone knows of the thing that is open. */
async function refresh() {
  if (!opened || frozen) return;
  const {kind, names} = opened;
  try {
    if (kind === "node" && present.nodes.has(names[0]))
      takeEvidence(names[0], await ask(`v1/why/${encodeURIComponent(names[0])}`));
    if (kind === "instance") {
      const [service, id, node] = names,
        name = `${service}/${id}@${node}`,
        part = `${encodeURIComponent(service)}/${encodeURIComponent(`${id}@${node}`)}`;
      const held = present.services.get(service)?.items.has(`${id}@${node}`); // what the agent does not know would be an error
      const checks = held ? (await ask(`v1/instances/${part}`)).checks : null;
      const events =
        held || log.some(event => nameOf(event.instance ?? event.before) === name)
          ? await ask(`v1/why/${part}`)
          : [];
      stories.set(name, {
        checks,
        events: events.map(event => ({...event, t: Date.parse(event.seen_at)})),
      });
    }
  } catch {
    /* there is no more to know */
  }
  changed();
}
setInterval(refresh, 3000);
