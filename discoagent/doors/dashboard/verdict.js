/* -- the verdict on a service ----------------------------------------------------------------- */

/** Level 3: no instance is usable; 2: some failed; 1: worth a look; 0: well. */
function assess(service, at) {
  const states = {},
    problems = [];
  let usable = 0;
  for (const it of service.items.values()) {
    const state = view.state(it);
    states[state] = (states[state] ?? 0) + 1;
    if (USABLE.has(state)) usable++;
    if (state !== "passing") problems.push(problem(it, state));
  }
  for (const [id, event] of service.lost) {
    if (event.t < at - LOST_MS) service.lost.delete(id);
    else
      problems.push({
        id: event.before.id,
        node: event.before.node,
        state: "lost",
        since: event.t,
        why: lossText(event),
        ofNode: event.cause === "node-down",
      });
  }
  const total = service.items.size,
    has = test => problems.some(test);
  let level = 0;
  if (usable === 0)
    level = has(it => !PLANNED.has(it.state) && (it.state !== "pending" || at - it.since > 10_000))
      ? 3
      : 1;
  else if (has(it => it.state === "critical" || (it.state === "lost" && !it.ofNode))) level = 2;
  else if (has(it => !PLANNED.has(it.state) && !it.ofNode)) level = 1;
  // A node that fails explains itself: each of its services has others, or the level is 3.
  const own = level === 3 ? problems : problems.filter(it => !it.ofNode);
  return {level, usable, total, states, problems: own, expected: total + service.lost.size};
}

function problem(it, state) {
  const ofNode = state === "suspect" || state === "restarting";
  const since =
    (ofNode
      ? nodeLog.findLast(each => each.node === it.node && each.after === state)
      : view.turned.get(nameOf(it))
    )?.t ?? Date.parse(it.updated_at);
  const failing = it.checks.filter(check => check.state !== "passing").map(checkName);
  const why =
    {
      suspect: `${it.node} is silent`,
      restarting: `the agent on ${it.node} restarts`,
      maint: it.maint?.reason ?? "",
      draining: "",
    }[state] ??
    it.reason ??
    (failing.length ? `check ${failing.join(", ")} does not pass` : "");
  return {id: it.id, node: it.node, state, since, why, ofNode};
}

const STATE_TEXT = {
  critical: "critical",
  warning: "with a warning",
  pending: "pending",
  maint: "in maintenance",
  draining: "draining",
  suspect: "suspect",
  restarting: "restarting",
  lost: "lost",
};

/** The problems of a service in one line: those of one state and reason together. */
function because(verdict, at) {
  const groups = new Map();
  for (const it of verdict.problems) {
    const key = `${it.state} ${it.why}`;
    if (!groups.has(key)) groups.set(key, []);
    groups.get(key).push(it);
  }
  const weight = {lost: 3, critical: 3, warning: 2, suspect: 2, restarting: 2, pending: 1};
  const sorted = [...groups.values()].sort(
    (a, b) => (weight[b[0].state] ?? 0) - (weight[a[0].state] ?? 0) || b.length - a.length,
  );
  const texts = sorted.slice(0, 2).map(each => {
    const {state, why, id, node} = each[0],
      age = span(at - Math.min(...each.map(it => it.since)));
    const who = each.length === 1 ? `${id} on ${node}` : `${each.length} instances`;
    return [
      who,
      `${state === "lost" ? ` lost ${age} ago` : ` ${STATE_TEXT[state] ?? state} for ${age}`}${why ? `: ${why}` : ""}`,
    ];
  });
  const rest = sorted.slice(2).reduce((sum, each) => sum + each.length, 0);
  if (rest) texts.push([`${rest} more`, ""]);
  return texts;
}
