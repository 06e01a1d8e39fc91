/* How each turn at maintenance stands, and whether it holds up a rollout. Pure.

   Only the holder's agent knows which services it awaits. The page infers them from its log. */

const TURN_MS_MAX = 3_600_000; // as in `doctor`
const RETURN_MS = 120_000; // for which services may be starting after their host's return
const TURN_START_MS = 10_000; // within which the maintenance follows the rule of its turn
const HOLDER_TEXT = {
  alive: "is alive",
  suspect: "is silent",
  restarting: "has stopped its agent",
  down: "is down",
  left: "has left",
};
const DOCTOR_THERE = "run “discoctl doctor” there";

/** The standing of each turn. The status has the present ones even while the rules are unknown. */
function turnsOf(view, at) {
  const rules = view.rules.filter(it => it.action === "turn");
  const starts = new Map(rules.map(it => [it.node, Date.parse(it.at)]));
  const turns = view.isPast
    ? [...starts]
    : Object.entries(view.status.turns ?? {}).map(([node, age]) => [
        node,
        starts.get(node) ?? at - age,
      ]);
  return turns.map(([node, since]) => turnStanding(view, node, since, at));
}

/** Return {node, since, text, isHeld, isAlarm, isReturning}. `text` follows the holder's name.

    `isHeld`: this is not the usual course. `isReturning`: its `doctor` may know of a fault. */
function turnStanding(view, node, since, at) {
  const member = view.nodes.get(node);
  const isOld = at - since > TURN_MS_MAX;
  const turn = {node, since};
  const standing = (text, isAlarm, more) => ({...turn, text, isHeld: isAlarm, isAlarm, ...more});
  if (!member) return standing("is no longer a member, and other hosts must wait", true);
  if (member.state === "unknown") return standing("is not on record", isOld);

  const events = view.log.filter(it => subjectOf(it).node === node);
  const {state} = member;
  // Without the node's record, only its last instance can tell.
  const lacksRecord = state === "left" || (view.isPast && state === "down");
  const isOut = lacksRecord ? !events.length || subjectOf(events.at(-1)).node_maint : member.maint;
  const missing = isOut ? [] : missingServices(view, node, events, since);
  const isLate = missing.length > 0 && at - returnTime(view, node, events, since) > RETURN_MS;
  const isAlarm = isOld || isLate;
  const text = holderText(state, {isOut, isOld, missing});
  return standing(text, isAlarm, {isReturning: !isOut, isHeld: isAlarm || state === "down"});
}

function holderText(state, {isOut, isOld, missing}) {
  const isContrary = state === "alive" && (isOld || missing.length > 0);
  const holder = `${HOLDER_TEXT[state]}, ${isContrary ? "but" : "and"}`;
  if (missing.length)
    return `${holder} its services are not back (${firstNames(missing)}): ${DOCTOR_THERE}`;
  if (state === "down") return `${holder} other hosts must wait`;
  if (state === "left") return `${holder} other hosts wait for it`;
  if (isOut) return "is in maintenance, and other hosts wait for it";
  if (isOld) return `${holder} its services are not back: ${DOCTOR_THERE}`;
  return `${holder} other hosts wait until its services have settled`;
}

/** The first sign of a node after its maintenance. Later restarts of an agent change nothing. */
function returnTime(view, node, events, since) {
  const lastOut = events.findLastIndex(it => subjectOf(it).node_maint);
  const outAt = Math.max(since, events[lastOut]?.t ?? 0);
  const hasBooted = it => it.node === node && it.t > outAt && ["left", "down"].includes(it.before);
  const signs = [events[lastOut + 1], view.transitions.find(hasBooted)].filter(Boolean);
  return signs.length ? Math.min(...signs.map(it => it.t)) : outAt;
}

/** As the holder's agent decides without `--keep`. */
const isAwaited = ({port, lifetime, checks}) =>
  port !== null || (lifetime.kind === "static" && checks.some(it => it.kind !== "ttl"));

/** The names of the awaited services that have fewer instances on a node than before its turn. */
function missingServices(view, node, events, since) {
  const takenOut = events.filter(({cause, before, at}) => {
    const delay = Date.parse(at) - since;
    const isAtStart = cause === "maint" && delay > -TURN_START_MS && delay < TURN_START_MS;
    return isAtStart && USABLE.has(before?.state) && isAwaited(before);
  });
  // While the node is away, what went with it counts as it was.
  const isAway = ["down", "left"].includes(view.nodes.get(node).state);
  const awayAt = isAway ? (view.lastTransition(node, "alive")?.t ?? 0) : Infinity;
  const latest = new Map(events.map(it => [nameOf(subjectOf(it)), it]));
  const hidden = [...latest.values()].filter(it => isOfNode(it) && !it.instance && it.t > awayAt);
  // A pause that names a node is for a sick host, and holds its turn.
  const pauses = view.rules.filter(it => it.action === "pause" && !it.node);
  const isExcused = it => it.paused && (view.rulesError || pauses.some(rule => selects(rule, it)));
  const isBack = it => it.node === node && (USABLE.has(it.state) || isExcused(it));
  return [...Map.groupBy(takenOut, it => it.before.service)]
    .filter(([name, found]) => {
      const held = view.services.get(name)?.items.values() ?? [];
      const all = [...held, ...hidden.map(subjectOf).filter(it => it.service === name)];
      return all.filter(isBack).length < new Set(found.map(it => it.before.id)).size;
    })
    .map(([name]) => name)
    .sort();
}

/** One sentence on the oldest of some turns, which counts the others. */
function turnsText(turns, at) {
  const {node, since, text} = turns.reduce((a, b) => (b.since < a.since ? b : a));
  const others = turns.length > 1 ? ` Turns: ${listed(turns, "node")}.` : "";
  return `${node} took a turn at maintenance ${span(at - since)} ago. It ${text}.${others}`;
}
