/* The lines of "What happened". Pure. */

const GROUPS_MAX = 2000;
const GROUP_MS = 2000; // the longest pause within a group
const LOOK_BACK = 8; // groups that an event may join
const TOLD_MS = 5000; // a transition so near to the events of its node needs no line of its own
const LINES_MAX = 150;
const NODE_TEXT = {
  "node-down": "is down",
  "node-left": "left",
  "node-forgotten": "was forgotten",
  "node-returned": "is back",
};

const isOfNode = event => event.cause in NODE_TEXT;
const toneOf = event => (isFailure(event) ? "bad" : lossOf(event) ? "warn" : "");

/** Events with equal outcomes may share a line. */
function outcomeOf(event) {
  const {kind, cause, before, instance} = event;
  const {node, service} = subjectOf(event);
  if (isOfNode(event)) return `${kind} ${cause} ${node}`;
  const change = kind === "removed" ? lossOf(event) : `${before?.state} ${instance.state}`;
  // A maintenance and a pause have one state, which hides the checks: only the words differ.
  const isHiddenCheck = cause === "check" && PLANNED.has(instance.state);
  const mode = cause === "maint" || cause === "traffic" || isHiddenCheck ? phrase(event) : "";
  return `${kind} ${cause} ${service} ${change} ${mode}`;
}

/** Events in groups, oldest first. A group has one outcome at one time. */
class Feed {
  groups = [];
  count = 0; // of all groups so far

  add(event) {
    const group = this.groupFor(event);
    group.events.push(event);
    group.names.add(nameOf(subjectOf(event)));
    group.description = null;
  }

  groupFor(event) {
    const outcome = outcomeOf(event);
    const name = nameOf(subjectOf(event));
    for (const group of this.groups.slice(-LOOK_BACK).reverse()) {
      if (group.outcome === outcome && event.t - group.events.at(-1).t < GROUP_MS) return group;
      if (group.names.has(name)) break; // the lines of an instance stay in order
    }
    if (this.groups.length >= GROUPS_MAX) this.groups.splice(0, GROUPS_MAX / 4);
    this.groups.push({key: this.count++, t: event.t, outcome, events: [], names: new Set()});
    return this.groups.at(-1);
  }
}

/** Return the line of a group: only what is true of all its events. */
const describeGroup = group =>
  (group.description ??= {
    key: group.key,
    t: group.t,
    tone: toneOf(group.events[0]),
    ...summary(group),
  });

function summary({events, names}) {
  const [first] = events;
  const it = subjectOf(first);
  if (isOfNode(first)) {
    const detail = `${plural(names.size, "instance")} ${first.kind === "added" ? "back" : "hidden"}`;
    return {target: ["node", it.node], subject: it.node, text: NODE_TEXT[first.cause], detail};
  }
  const common = textOf => {
    const text = textOf(first);
    return events.every(event => textOf(event) === text) ? text : "";
  };
  const isOne = names.size === 1;
  const times = isOne ? ` ${events.length} times` : "";
  const hasTurned = first.before && first.before.state !== it.state;
  const nodes = new Set(events.map(event => subjectOf(event).node));
  const place = `${it.service} on ${nodes.size === 1 ? it.node : plural(nodes.size, "node")}`;
  return {
    target: isOne ? ["instance", it.service, it.id, it.node] : ["service", it.service],
    subject: isOne ? it.id : `${names.size} instances`,
    text:
      common(phrase) || (hasTurned ? `${first.before.state} → ${it.state}` : first.kind + times),
    detail: [place, common(author)].filter(Boolean).join(" · "),
  };
}

const describeTransition = ({t, node, before, after, reason}) => ({
  key: `${node} ${t} ${after}`,
  t,
  tone: after === "down" ? "bad" : "",
  target: ["node", node],
  subject: node,
  text: `${before} → ${after}`,
  detail: reason,
});

/** Return [{key, t, tone, target, subject, text, detail}], newest first. A fold has no target. */
function feedLines(view, words, {isUnfolded}) {
  const {groups} = view.feed;
  const ofNodes = groups.filter(it => isOfNode(it.events[0]));
  const isTold = transition =>
    ofNodes.some(
      it =>
        subjectOf(it.events[0]).node === transition.node && Math.abs(it.t - transition.t) < TOLD_MS,
    );
  const transitions = view.transitions.filter(
    it => it.before && nodeFits({node: it.node, state: it.after}, words) && !isTold(it),
  );
  const fitting = groups.filter(it => it.events.some(event => eventFits(event, words)));
  const entries = [...transitions, ...fitting].reverse().sort((a, b) => b.t - a.t);
  return (isUnfolded ? entries : folded(entries))
    .slice(0, LINES_MAX)
    .map(it =>
      it.entries
        ? describeFold(it.entries)
        : it.events
          ? describeGroup(it)
          : describeTransition(it),
    );
}

/** Fold what is routine, so that failures stay in sight however much a cluster changes. */
function folded(entries) {
  const isRoutine = it =>
    it.events ? !toneOf(it.events[0]) && !isOfNode(it.events[0]) : it.after === "alive";
  const found = [];
  for (let start = 0; start < entries.length;) {
    let end = start;
    while (end < entries.length && isRoutine(entries[end])) end++;
    const routine = entries.slice(start, end);
    const most = start ? 1 : 3;
    if (routine.length <= most + 1) found.push(...routine);
    else found.push(...routine.slice(0, most), {entries: routine.slice(most)});
    if (end < entries.length) found.push(entries[end]);
    start = end + 1;
  }
  return found;
}

function describeFold(entries) {
  const groups = entries.filter(it => it.events);
  const names = [...new Set(groups.map(it => subjectOf(it.events[0]).service))];
  const changes = plural(
    sum(entries, it => it.events?.length ?? 1),
    "more change",
  );
  const whose = names.length === 1 ? names[0] : plural(names.length, "service");
  const text = groups.length === entries.length ? `${changes} of ${whose}` : changes;
  return {key: `fold ${entries.at(-1).key ?? entries.at(-1).t}`, t: entries[0].t, text};
}
