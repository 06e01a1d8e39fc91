/* The cluster at one moment, and the events that led to it. Pure.

   An event is one of `watch` or `history`, with `t`: the time at which it was seen.
   A transition is a change of a node's state: {t, node, before, after, reason}. */

const LOG_MAX = 10_000; // events
const TRANSITIONS_MAX = 1000;
const SAME_TRANSITION_MS = 2000; // the time of a transition varies between the agent's answers
// After its start, an agent needs up to this time to meet its peers, and to see what it has missed.
const MEETING_MS = 30_000;
const LOST_MS = 3_600_000; // for which a loss, or a stopped service, stays in sight
const RESTART_MS = 600_000; // at most, between the stop and the start that make up one restart

const USABLE = new Set(["passing", "warning", "suspect", "restarting"]);
const PLANNED = new Set(["maint", "draining"]);
const OVERLAYS = new Set(["suspect", "restarting"]); // states of a node that its instances show
const FAILURES = new Set(["lease-expired", "check-expired", "node-down"]);
const CLEAN_EXITS = new Set([
  "exit:0",
  "exit:SIGTERM",
  "exit:SIGINT",
  "exit:SIGHUP",
  "exit:130",
  "exit:143",
]);

const idOf = it => `${it.id}@${it.node}`;
const nameOf = it => `${it.service}/${it.id}@${it.node}`;
const subjectOf = event => event.instance ?? event.before;
const fromHistory = event => ({...event, t: Date.parse(event.seen_at)});

/** What a removal leaves in sight: "lost" after a failure, "gone" if the cause is unknown, or "". */
function lossOf({kind, cause, before}) {
  if (kind !== "removed") return "";
  if (cause === "unknown") return PLANNED.has(before.state) ? "" : "gone";
  return FAILURES.has(cause) || (cause.startsWith("exit") && !CLEAN_EXITS.has(cause)) ? "lost" : "";
}

function isFailure(event) {
  if (event.kind === "removed") return lossOf(event) === "lost";
  if (event.cause === "node-returned") return false;
  return event.instance.state === "critical" && event.before?.state !== "critical";
}

/** A list shows the state of an instance's node in place of its own. That ends without an event. */
function withoutOverlay(it) {
  if (!OVERLAYS.has(it.state)) return it;
  const warns = [...it.checks, ...it.node_checks].some(check => check.state === "warning");
  return {...it, state: warns ? "warning" : "passing", reason: null};
}

/** A loss stands until the service has gained an instance. A restart is no gain: an addition and
    a clean stop on one node cancel each other, in either order. */
class Service {
  items = new Map(); // id -> instance
  losses = new Map(); // id -> the removal of an instance that may have no replacement, oldest first
  gains = new Map(); // id -> an addition since the last loss, which a stop may still cancel
  vacancies = new Map(); // id -> a clean stop that no addition on its node has followed
  newcomers = new Map(); // id -> time, of additions learnt afterwards that replaced nothing
  stop = null; // the last removal that was no loss, unless an addition has followed
  verdict = null; // the cache of `survey`, cleared by each change

  constructor(name) {
    this.name = name;
  }

  /** The losses that `counts`, and that no gain replaces: one of its node, else the oldest. */
  standingLosses(counts = () => true) {
    const gains = Map.groupBy(this.gains.values(), it => it.instance.node);
    const open = [...this.losses].filter(([, it]) => !gains.get(it.before.node)?.pop());
    const spare = sum([...gains.values()], it => it.length);
    return new Map(open.filter(([, it]) => counts(it)).slice(spare));
  }

  /** Make the gains final. */
  settle() {
    if (this.gains.size) this.losses = this.standingLosses();
    this.gains.clear();
  }

  /** End what is too old at this time. */
  expire(at) {
    if (this.gains.values().every(it => it.t < at - RESTART_MS)) this.settle();
    dropOlder(this.losses, at - LOST_MS);
    dropOlder(this.vacancies, (this.losses.values().next().value?.t ?? at) - RESTART_MS);
    if (this.stop?.t < at - LOST_MS) this.stop = null;
  }

  noteAddition(event) {
    const {instance, cause, t} = event;
    const id = idOf(instance);
    this.stop = null;
    if (this.losses.delete(id) || dropOneOf(this.vacancies, instance)) return;
    const isReplacement = this.losses.size > this.gains.size;
    if (this.losses.size) this.gains.set(id, event);
    if (isReplacement || cause === "registered") return;
    for (const [newcomer, addedAt] of this.newcomers) {
      if (t - addedAt < MEETING_MS) break;
      this.newcomers.delete(newcomer);
    }
    this.newcomers.set(id, t);
  }

  /** `knownAt` is the time of the removed instance's last change of state. */
  noteRemoval(event, knownAt) {
    const id = idOf(event.before);
    const loss = lossOf(event);
    this.newcomers.delete(id);
    if (loss || this.gains.has(id)) this.settle(); // such as a job whose second run has ended
    if (!loss) {
      this.stop = event;
      if (!dropOneOf(this.gains, event.before)) this.vacancies.set(id, event);
    }
    if (!loss || this.losses.has(id)) return;
    if (loss === "gone") {
      // The successor can arrive first. An instance that arrived with the removed one is none.
      const earliest = Math.max(event.t - MEETING_MS, knownAt);
      for (const [newcomer, addedAt] of this.newcomers) {
        if (addedAt <= earliest) continue;
        this.newcomers.delete(newcomer);
        return;
      }
    }
    this.losses.set(id, event);
  }
}

/** Drop the events before a time from a map that has the oldest first. */
function dropOlder(events, t) {
  for (const [id, event] of events) {
    if (event.t >= t) break;
    events.delete(id);
  }
}

/** Drop the event of an instance, or else one of its node. Return whether there was one. */
const dropOneOf = (events, it) =>
  events.delete(idOf(it)) || events.delete(events.keys().find(id => id.endsWith(`@${it.node}`)));

class View {
  services = new Map(); // name -> Service
  nodes = new Map(); // name -> member; in the past its state may be "unknown"
  log = []; // events, oldest first
  transitions = []; // oldest first
  turned = new Map(); // name of an instance -> {t, state}: when it got its state
  feed = new Feed();
  datacenters = null; // the own first; empty in a cluster without gateways; null: not known
  rules = []; // traffic rules and turns at maintenance, the newest first
  rulesError = ""; // why they are unknown; `rules` then has the last known ones
  unapplied = []; // [{node}] that may be serving without them
  status = {}; // of the agent; empty in the past
  isPast = false;
  isOnRecord = true;

  /** Return the service of an instance that changes. */
  changing({service: name}) {
    if (!this.services.has(name)) this.services.set(name, new Service(name));
    const service = this.services.get(name);
    service.verdict = null;
    return service;
  }

  put(it) {
    this.changing(it).items.set(idOf(it), withoutOverlay(it));
  }

  drop(it) {
    this.changing(it).items.delete(idOf(it));
  }

  /** Add an event to the explanations. It changes no instance. */
  record(event) {
    this.log.push(event);
    this.feed.add(event);
    const it = subjectOf(event);
    if (event.kind === "updated" && event.before.state === it.state) return;
    const service = this.changing(it);
    const turned = this.turned.get(nameOf(it));
    // An instance that is out of use stays so while its node is away.
    const lasts = isOfNode(event) && !USABLE.has(it.state) && (turned ?? it).state === it.state;
    service.expire(event.t);
    if (event.kind === "removed") {
      service.noteRemoval(event, turned?.t ?? 0);
      if (!lasts) this.turned.delete(nameOf(it));
    } else {
      if (event.kind === "added") service.noteAddition(event);
      if (!lasts) this.turned.set(nameOf(it), {t: event.t, state: it.state});
    }
  }

  /** The state of an instance as `discoctl list` has it. */
  stateOf(it) {
    const member = USABLE.has(it.state) && this.nodes.get(it.node);
    if (member?.state === "down" && member.instances) return "suspect"; // the agent keeps it
    return OVERLAYS.has(member?.state) ? member.state : it.state;
  }

  /** Whether the agent has forgotten the node of a loss. A restarted agent lists no node that is
      still down, but keeps its address until a `forget`, whose time is not on record. */
  hasForgotten({before, cause, t}) {
    if (this.isPast || this.nodes.has(before.node)) return false;
    const wasSeen = cause !== "unknown" && t >= this.startedAt;
    return wasSeen || this.status.stored_peers?.includes(before.node) === false;
  }

  lastTransition(node, state) {
    return this.transitions.findLast(it => it.node === node && it.after === state);
  }

  /** The time at which a node got its state; null if that may precede the agent's start. */
  stateSince(node, state) {
    const last = this.lastTransition(node, state);
    return last && !last.isFirstSight ? last.t : null;
  }
}

/** The view that the agent's answers change. Past views are made from it. */
class Present extends View {
  evidence = new Map(); // node -> the answer of `why`
  latest = new Map(); // name of an instance -> its last event in the log
  startedAt = 0; // of the agent
  recordFrom = 0; // the log lacks events before this time

  /** Make the view of the data that `discoctl dashboard` saves. */
  static fromSaved(data) {
    const present = new Present();
    const at = Date.parse(data.at);
    present.datacenters = data.datacenters;
    present.takeStatus(data.status, at);
    present.takeMembers(data.members, at);
    if (data.traffic) present.takeTraffic(data.traffic);
    else present.rulesError = "the agent did not answer when this page was saved";
    for (const it of data.instances) present.put(it);
    for (const event of data.history) present.record(fromHistory(event));
    if (data.history.length >= LOG_MAX) present.recordFrom = present.log[0].t; // it was cut
    for (const [node, why] of Object.entries(data.why)) present.takeEvidence(node, why);
    return present;
  }

  takeStatus(status, at) {
    if (status.incarnation !== this.status.incarnation) {
      this.startedAt = at - status.uptime_ms;
      this.clearVerdicts();
    }
    if (`${status.stored_peers}` !== `${this.status.stored_peers}`) this.clearVerdicts();
    this.status = status;
  }

  takeTraffic({rules, missing}) {
    this.rules = rules.toSorted((a, b) => compare(b.at, a.at));
    this.unapplied = missing;
    this.rulesError = "";
  }

  /** Return the names of the nodes whose state has changed. */
  takeMembers(members, at) {
    const before = this.nodes;
    this.nodes = new Map(members.map(it => [it.node, it]));
    const changed = members.filter(it => it.state !== before.get(it.node)?.state);
    const hasKeptChanged = members.some(
      it => it.state === "down" && it.instances !== before.get(it.node)?.instances,
    );
    if (changed.length || hasKeptChanged || before.size !== members.length) this.clearVerdicts();
    const transitions = changed
      .filter(it => before.has(it.node))
      .map(({node, state}) => ({
        t: at,
        node,
        before: before.get(node).state,
        after: state,
        reason: "",
      }));
    this.transitions = [...this.transitions, ...transitions].slice(-TRANSITIONS_MAX);
    return transitions.map(it => it.node);
  }

  /** Prefer the agent's record of a node's transitions, which begins with its start. */
  takeEvidence(node, why) {
    this.evidence.set(node, why);
    const transitions = why.changes.map(it => {
      const t = Date.parse(it.at);
      return {...it, t, node, isFirstSight: !it.before && t < this.startedAt + MEETING_MS};
    });
    if (!transitions.length) return;
    const isSame = (a, b) =>
      a.before === b.before && a.after === b.after && Math.abs(a.t - b.t) < SAME_TRANSITION_MS;
    const isEarlier = it =>
      it.t < transitions[0].t && !transitions.some(transition => isSame(transition, it));
    const others = this.transitions.filter(it => it.node !== node || isEarlier(it));
    this.transitions = [...others, ...transitions].sort((a, b) => a.t - b.t);
    for (const service of this.services.values()) {
      if (service.verdict?.hasRemarks) service.verdict = null;
    }
  }

  clearVerdicts() {
    for (const service of this.services.values()) service.verdict = null;
  }

  /** The stream and the history overlap, so the last event of an instance may come again. */
  record(event) {
    const name = nameOf(subjectOf(event));
    const last = this.latest.get(name);
    const mayRepeat = last && (event.at === last.at || event.cause === "unknown");
    if (mayRepeat && JSON.stringify(event.instance) === JSON.stringify(last.instance)) return;
    this.latest.set(name, event);
    event.t = Math.max(event.t, this.log.at(-1)?.t ?? 0); // the times are those of two clocks
    super.record(event);
    if (this.log.length > LOG_MAX * 1.1) {
      this.log = this.log.slice(-LOG_MAX);
      this.latest = new Map(this.log.map(it => [nameOf(subjectOf(it)), it]));
      this.recordFrom = this.log[0].t;
    }
  }

  /** Record those events that the log lacks. None of them was seen before `from`. */
  recordMissing(events, from) {
    // An event of unknown cause has no exact time, so the version of its instance identifies it.
    const byTime = it => `${it.kind} ${nameOf(subjectOf(it))} at ${it.at}`;
    const byVersion = it => `${it.kind} ${nameOf(subjectOf(it))} of ${subjectOf(it).updated_at}`;
    const recent = events.length ? this.log.filter(it => it.t >= from) : [];
    const known = new Set(recent.flatMap(it => [byTime(it), byVersion(it)]));
    for (const event of events) {
      const identify = event.cause === "unknown" ? byVersion : byTime;
      if (!known.size || !known.has(identify(event))) this.record(event);
    }
  }

  /** Begin the record anew, because the events before this time cannot be joined to later ones. */
  restartRecord(from) {
    Object.assign(this, {log: [], feed: new Feed(), recordFrom: from});
    this.latest.clear();
    this.turned.clear();
    for (const service of this.services.values()) {
      for (const events of [service.losses, service.gains, service.vacancies]) events.clear();
      service.stop = null;
    }
    this.clearVerdicts();
  }

  /** Make the view of a past time by undoing the later events. */
  viewAt(at) {
    const past = Object.assign(new View(), {isPast: true});
    for (const {name, items} of this.services.values()) {
      past.changing({service: name}).items = new Map(items);
    }
    const count = this.log.findLastIndex(it => it.t <= at) + 1;
    for (const event of this.log.slice(count).reverse()) {
      if (event.kind === "added") past.drop(event.instance);
      else past.put(event.before);
    }
    const hosted = new Map(); // node -> what its instances tell of it
    for (const service of past.services.values()) {
      for (const {node, node_maint, node_checks} of service.items.values()) {
        if (!hosted.has(node))
          hosted.set(node, {maint: node_maint, checks: node_checks, instances: 0});
        hosted.get(node).instances++;
      }
    }
    if (at < this.recordFrom || (at < this.startedAt && !count && !hosted.size)) {
      return Object.assign(new View(), {isPast: true, isOnRecord: false});
    }

    for (const event of this.log.slice(0, count)) past.record(event);
    past.transitions = this.transitions.filter(it => it.t <= at);
    past.rules = this.rules.filter(it => Date.parse(it.at) <= at);
    past.rulesError = this.rulesError;
    past.datacenters = this.datacenters?.length ? null : this.datacenters; // they have no record
    for (const node of new Set([...this.nodes.keys(), ...hosted.keys()])) {
      const state = this.nodeStateAt(node, at) ?? (hosted.has(node) && "unknown");
      const {address, labels, version} = this.nodes.get(node) ?? {};
      if (state) past.nodes.set(node, {node, state, address, labels, version, ...hosted.get(node)});
    }
    return past;
  }

  /** The state of a node at a past time: "unknown" if it is not on record, null for no member. */
  nodeStateAt(node, at) {
    const transitions = this.transitions.filter(it => it.node === node);
    const last = transitions.findLast(it => it.t <= at);
    if (last) return last.after === "forgotten" ? null : last.after;
    const [next] = transitions;
    if (at >= this.startedAt) return next ? next.before : this.nodes.get(node)?.state;
    return next?.before === null && next.t > this.startedAt + MEETING_MS ? null : "unknown";
  }
}
