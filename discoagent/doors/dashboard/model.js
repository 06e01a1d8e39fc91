/* -- the model -------------------------------------------------------------------------------- */

/** Did the event end an instance that nobody ended on purpose? */
const failed = ({kind, cause}) =>
  kind === "removed" &&
  (cause === "lease-expired" ||
    cause === "check-expired" ||
    cause === "node-down" ||
    (cause?.startsWith("exit") && !EXPECTED.has(cause)));
const worse = event =>
  failed(event) || (event.instance?.state === "critical" && event.before?.state !== "critical");
const idOf = it => `${it.id}@${it.node}`;
const nameOf = it => `${it.service}/${it.id}@${it.node}`;

class View {
  services = new Map(); // name -> {name, items: id -> instance, lost: id -> event, changed}
  nodes = new Map(); // name -> member
  turned = new Map(); // instance -> the event that gave it its present state

  service(name) {
    let found = this.services.get(name);
    if (!found)
      this.services.set(name, (found = {name, items: new Map(), lost: new Map(), changed: true}));
    return found;
  }
  put(it) {
    const service = this.service(it.service);
    service.items.set(idOf(it), it);
    service.changed = true;
  }
  drop(it) {
    const service = this.service(it.service);
    service.items.delete(idOf(it));
    service.changed = true;
  }
  take(event) {
    if (event.kind === "removed") this.drop(event.before);
    else this.put(event.instance);
  }
  undo(event) {
    if (event.kind === "added") this.drop(event.instance);
    else if (event.before) this.put(event.before);
  }
  /** Remember what explains the present: the last change of state, and instances that failed. */
  explain(event) {
    const it = event.instance ?? event.before,
      service = this.service(it.service),
      id = idOf(it);
    if (event.kind === "updated" && event.before?.state === it.state) return;
    if (event.kind === "removed") {
      this.turned.delete(nameOf(it));
      if (failed(event)) service.lost.set(id, event);
    } else {
      this.turned.set(nameOf(it), event);
      if (event.kind === "added" && !service.lost.delete(id)) {
        // it replaces a lost one, first of its node
        const ids = [...service.lost.keys()];
        service.lost.delete(ids.find(lost => lost.endsWith(`@${it.node}`)) ?? ids[0]);
      }
    }
    service.changed = true;
  }
  state(it) {
    const node = this.nodes.get(it.node)?.state;
    return OVERLAID.has(it.state) && (node === "suspect" || node === "restarting")
      ? node
      : it.state;
  }
}

const present = new View();
let view = present; // that is shown
let moment = null; // the time that is looked at; null: the present
let log = []; // events, oldest first: those of watch and history, with `t`, when they were seen
let nodeLog = []; // changes of nodes: {t, node, before, after, reason}
let feed = []; // the log in groups: what one cause did at one time is one line
let status = {};
let datacenters = null; // the own first; empty in a cluster without gateways; null: not known
let skew = 0; // by which the clock of the agent is ahead of ours
let frozen = null; // the time at which a saved page was made
const evidence = new Map(); // node -> answer of `why`
const now = () => frozen ?? Date.now() + skew;

function record(event) {
  log.push(event);
  present.explain(event);
  group(event);
  if (log.length > LOG_MAX * 1.1) log = log.slice(-LOG_MAX);
}

function group(event) {
  const it = event.instance ?? event.before,
    ofNode = event.cause?.startsWith("node-");
  const key = `${event.kind} ${event.cause} ${ofNode ? it.node : it.service}`;
  for (let i = feed.length - 1; i >= 0 && i > feed.length - 9; i--) {
    if (feed[i].key === key && event.t - feed[i].last < 2000) {
      feed[i].events.push(event);
      feed[i].last = event.t;
      return;
    }
  }
  feed.push({key, t: event.t, last: event.t, events: [event], ofNode});
  if (feed.length > 2000) feed = feed.slice(-1500);
}

function learn(events) {
  log = [];
  feed = [];
  present.turned.clear();
  for (const service of present.services.values()) service.lost.clear();
  events.forEach(record);
}

function takeMembers(members) {
  const seen = new Set();
  for (const it of members) {
    const before = present.nodes.get(it.node);
    if (before && before.state !== it.state)
      turn({t: now(), node: it.node, before: before.state, after: it.state, reason: ""});
    if (before?.state !== it.state)
      for (const service of present.services.values()) service.changed = true;
    present.nodes.set(it.node, it);
    seen.add(it.node);
  }
  for (const name of present.nodes.keys()) if (!seen.has(name)) present.nodes.delete(name);
}

function turn(change) {
  nodeLog.push(change);
  if (nodeLog.length > 1000) nodeLog.shift();
  wanted.add(change.node);
}

/** Take the agent's own record of a node's states in place of what the page saw of them. */
function takeEvidence(name, found) {
  evidence.set(name, found);
  if (!found.changes.length) return;
  nodeLog = nodeLog
    .filter(it => it.node !== name)
    .concat(found.changes.map(it => ({...it, t: Date.parse(it.at), node: name})))
    .sort((a, b) => a.t - b.t);
}

/** Make the view of a past moment. */
function viewOf(t) {
  const past = new View();
  for (const service of present.services.values())
    past.service(service.name).items = new Map(service.items);
  for (let i = log.length - 1; i >= 0 && log[i].t > t; i--) past.undo(log[i]);
  for (const event of log) if (event.t <= t) past.explain(event);
  for (const [name, member] of present.nodes) {
    const turns = nodeLog.filter(it => it.node === name),
      last = turns.findLast(it => it.t <= t);
    const state = last ? last.after : turns.length ? turns[0].before : member.state;
    if (state) past.nodes.set(name, {...member, state, heard_ms: null});
  }
  return past;
}
