/* How each turn at maintenance stands, and whether it holds up a rollout. Pure.

   Only the holder's agent knows which services it awaits. The page infers them from its log. */

const TURN_MS_MAX = 3_600_000; // as in `doctor`
const RETURN_MS = 120_000; // for which services may be starting after their host's return
const TURN_START_MS = 10_000; // within which the maintenance follows the rule of its turn
const RETURN_CAUSES = new Set(["maint", "node-returned", "restored"]);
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
  if (member.state === "down") {
    return standing("is down, and other hosts must wait", isOld, {isHeld: true});
  }
  if (member.state === "left") return standing("has left, and other hosts wait for it", isOld);
  if (member.state === "unknown") return standing("is not on record", isOld);
  if (member.maint) return standing("is in maintenance, and other hosts wait for it", isOld);

  const events = view.log.filter(it => subjectOf(it).node === node);
  const missing = missingServices(view, node, events, since);
  const returnedAt = Math.max(
    since,
    view.lastTransition(node, "alive")?.t ?? 0,
    events.findLast(it => RETURN_CAUSES.has(it.cause))?.t ?? 0,
  );
  const names = missing.length ? ` (${listed(missing, "service")})` : "";
  const text =
    missing.length || isOld
      ? `is alive, but its services are not back${names}: ${DOCTOR_THERE}`
      : "is alive, and other hosts wait until its services have settled";
  const isLate = missing.length > 0 && at - returnedAt > RETURN_MS;
  return standing(text, isOld || isLate, {isReturning: true});
}

/** The services with a port that have fewer instances on a node than before its turn: [{name}]. */
function missingServices(view, node, events, since) {
  const takenOut = events.filter(({cause, before, at}) => {
    const delay = Date.parse(at) - since;
    const isAtStart = cause === "maint" && delay > -TURN_START_MS && delay < TURN_START_MS;
    return isAtStart && USABLE.has(before?.state) && before.port !== null;
  });
  const isBack = it => it.node === node && (USABLE.has(it.state) || it.paused);
  return [...Map.groupBy(takenOut, it => it.before.service)]
    .filter(([name, found]) => {
      const present = [...(view.services.get(name)?.items.values() ?? [])];
      return present.filter(isBack).length < new Set(found.map(it => it.before.id)).size;
    })
    .map(([name]) => ({name}));
}

/** One sentence on the oldest of some turns, which counts the others. */
function turnsText(turns, at) {
  const {node, since, text} = turns.reduce((a, b) => (b.since < a.since ? b : a));
  const others = turns.length > 1 ? ` Turns: ${listed(turns, "node")}.` : "";
  return `${node} took a turn at maintenance ${span(at - since)} ago. It ${text}.${others}`;
}
