/* The health of services and nodes in a view. Pure.

   Only the number of usable instances says whether a service is up, as in `discoctl services`.
   The level says how loud to be. */

const STARTING_MS = 10_000; // for which a service may be pending before it counts as down
const VERDICT_MS = 5000; // after which a verdict with remarks is renewed, since they age

const WELL = 0;
const NOTABLE = 1;
const IMPAIRED = 2; // an instance has failed, and others are usable
const DOWN = 3; // a failure has left no usable instance
const NEUTRAL = -1; // out of use on purpose, or not on record

const STATE_TEXT = {warning: "with a warning"};
const URGENCY = {lost: 3, critical: 3, gone: 2, warning: 2, suspect: 2, restarting: 2, pending: 1};
const NODE_TROUBLES = new Set(["down", ...OVERLAYS]);
const NODE_LEVEL = {alive: WELL, down: DOWN, left: NEUTRAL, unknown: NEUTRAL};

/** Return the services of a view by name, each with a current `verdict`. Expired losses end. */
function survey(view, at) {
  for (const service of view.services.values()) {
    const {verdict} = service;
    if (verdict && !(verdict.hasRemarks && at - verdict.at >= VERDICT_MS)) continue;
    service.expire(at);
    // A service without an instance is down, even if its hosts no longer exist.
    const lost = service.standingLosses(it => !service.items.size || !view.hasForgotten(it));
    if (service.items.size || lost.size || service.stop) {
      service.verdict = assess(view, service, lost, at);
    } else view.services.delete(service.name);
  }
  return [...view.services.values()].sort(byName(it => it.name));
}

/** `cells` has the held and lost instances as {it, state, event}, or else the one that stopped
    last. All parts of the page read it. */
function assess(view, service, lost, at) {
  const cells = [];
  for (const it of service.items.values()) cells.push({it, state: view.stateOf(it)});
  for (const [id, event] of lost) {
    if (!service.items.has(id)) cells.push({it: event.before, state: lossOf(event), event});
  }
  const isStopped = !cells.length;
  if (isStopped) cells.push({it: service.stop.before, state: "stopped", event: service.stop});
  const remarks = cells.filter(it => it.state !== "passing").map(cell => remarkOn(view, cell));
  const usable = cells.filter(it => USABLE.has(it.state)).length;
  // A node's trouble is told once, at the node, unless a service has nothing else to offer.
  const isToldAtNode = it => it.isOfNode && NODE_TROUBLES.has(view.nodes.get(it.node)?.state);
  const own = usable ? remarks.filter(it => !isToldAtNode(it)) : remarks;
  return {
    at,
    cells,
    usable,
    total: service.items.size,
    isStopped,
    displayNames: [...new Set(cells.map(({it}) => it.display_name).filter(Boolean))],
    level: isStopped ? NEUTRAL : levelOf(usable, own, at),
    remarks: summarised(own),
    hasRemarks: remarks.length > 0,
  };
}

function levelOf(usable, remarks, at) {
  // An instance that was out of use takes no capacity with it, however it ends.
  const failures = remarks.filter(
    it => it.state === "critical" || (it.state === "lost" && !it.wasOutOfUse),
  );
  if (!usable) {
    const isStuck = remarks.some(it => it.state === "pending" && at - it.since > STARTING_MS);
    return failures.length || isStuck ? DOWN : NOTABLE;
  }
  if (failures.some(it => !it.isOfNode)) return IMPAIRED;
  return remarks.some(it => !PLANNED.has(it.state)) ? NOTABLE : WELL;
}

/** Since when a cell has its state, and why. `isOfNode`: the state of its node explains it. */
function remarkOn(view, {it, state, event}) {
  const remark = {id: it.id, node: it.node, state, isOfNode: false};
  if (event) {
    const wasOutOfUse = PLANNED.has(it.state);
    return {...remark, since: event.t, wasOutOfUse, ...explainLoss(view, event)};
  }
  const since = view.turned.get(nameOf(it))?.t ?? Date.parse(it.updated_at);
  if (!OVERLAYS.has(state)) {
    const until = state === "maint" ? endOf(modesOf(it)) : null;
    const label = state === "maint" ? modeText(it) : null;
    return {...remark, since, until, label, why: explainState(it), isPaused: Boolean(it.paused)};
  }

  const node = view.nodes.get(it.node).state;
  const why = {
    suspect: `${it.node} is silent`,
    restarting: `the agent on ${it.node} restarts`,
    down: `kept although ${it.node} is down, because the port accepts connections`,
  }[node];
  return {
    ...remark,
    since: view.stateSince(it.node, node),
    why,
    isOfNode: node !== "down",
  };
}

function explainState(it) {
  if (it.state === "draining") return "";
  if (it.state === "maint") {
    const reasons = [
      it.own_maint?.reason,
      it.node_maint?.reason,
      modeText(it) === "paused" ? pauseText(it).replace(/^paused ?/, "") : pauseText(it),
      hiddenFailures(it),
    ];
    return [...new Set(reasons)].filter(Boolean).join("; ");
  }
  const failing = failingChecks(it.checks);
  return it.reason ?? (failing && `check ${failing} does not pass`);
}

/** A node explains a loss only until it is back. */
function explainLoss(view, event) {
  const {node} = event.before;
  if (event.cause === "unknown") return {why: "the cause is unknown"};
  if (event.cause !== "node-down") return {why: phrase(event)};
  if (view.lastTransition(node, "alive")?.t > event.t) return {why: `${node} came back without it`};
  const isDown = view.nodes.get(node)?.state === "down";
  return {why: `${node} ${isDown ? "is" : "went"} down`, isOfNode: true};
}

/** Such as "critical for 3 s: timed out". */
function remarkText({state, label, since, until, why}, at) {
  const hasEnded = state === "lost" || state === "gone" || state === "stopped";
  const age =
    since === null ? "" : hasEnded ? ` ${span(at - since)} ago` : ` for ${span(at - since)}`;
  const end = until ? `, ${untilText(until, at)}` : "";
  return `${label ?? STATE_TEXT[state] ?? state}${age}${end}${why ? `: ${why}` : ""}`;
}

const urgencyOf = remark => URGENCY[remark.state] ?? 0;
const latestOf = remarks => remarks.reduce((a, b) => (b.since > a.since ? b : a));

/** One remark for each state and reason, with its `count`; the most urgent first. */
function summarised(remarks) {
  // Of several ages, only the shortest is true of all. They are all back only at the last end.
  const lastEnd = group => group.reduce((t, it) => t && it.until && Math.max(t, it.until), 1);
  return Map.groupBy(remarks, it => `${it.label ?? it.state} ${it.why}`)
    .values()
    .map(group => ({...latestOf(group), until: lastEnd(group), count: group.length}))
    .toArray()
    .sort((a, b) => urgencyOf(b) - urgencyOf(a) || b.count - a.count);
}

/** The remarks on a service as [who, text]. Beyond `most` they are counted, but for a pause. */
function because({remarks}, at, most = 2) {
  const pause = remarks.find(it => it.isPaused);
  const isShown = (it, index) => index < most || it === pause;
  const texts = remarks
    .filter(isShown)
    .map(it => [
      it.count === 1 ? `${it.id} on ${it.node}` : `${it.count} instances`,
      ` ${remarkText(it, at)}`,
    ]);
  const others = remarks.filter((it, index) => !isShown(it, index));
  const rest = sum(others, it => it.count);
  const paused = sum(others, it => (it.isPaused ? it.count : 0));
  return rest ? [...texts, [`${rest} more`, paused ? ` (${paused} paused)` : ""]] : texts;
}

/** The names that a service has for Consul's clients, in the form of `because`. */
function displayNameRemark({displayNames}) {
  const names = displayNames.map(name => ({name}));
  return names.length ? [["", `shown as ${listed(names, "name")}`]] : [];
}

const sum = (items, number) => items.reduce((total, it) => total + number(it), 0);

function cellLevel({state}) {
  if (state === "critical" || state === "lost") return DOWN;
  if (state === "passing") return WELL;
  return PLANNED.has(state) || state === "stopped" ? NEUTRAL : NOTABLE;
}

/** The level of a node, and all that keeps it from being simply alive. */
function nodeVerdict(view, {node, state, maint, checks, heard_ms}, at) {
  const failing = failingChecks(checks);
  const level = NODE_LEVEL[state] ?? NOTABLE;
  const isLate = heard_ms >= 2500 && (level === WELL || level === NOTABLE);
  const [pause, turn] = ["pause", "turn"].map(action => nodeRule(view, node, action));
  const texts = [
    state !== "alive" && nodeStateText(view, node, state, at),
    maint && nodeModeText("in maintenance", maint, at),
    pause && nodeModeText("paused", pause, at),
    turn && `has a turn for ${span(at - Date.parse(turn.at))}`,
    failing && `check ${failing} does not pass`,
    isLate && `heard ${span(heard_ms)} ago`,
  ];
  return {
    level: level || (failing ? NOTABLE : maint || pause || turn ? NEUTRAL : WELL),
    text: texts.filter(Boolean).join(", "),
  };
}

function nodeModeText(name, mode, at) {
  const text = [name, untilText(endOf([mode]), at)].filter(Boolean).join(" ");
  return mode.reason ? `${text}: ${mode.reason}` : text;
}

function nodeStateText(view, node, state, at) {
  if (state === "unknown") return "state not on record";
  const since = view.stateSince(node, state);
  const reason = view.lastTransition(node, state)?.reason;
  const age = since === null ? "" : ` for ${span(at - since)}`;
  return `${state}${age}${reason ? `: ${reason}` : ""}`;
}
