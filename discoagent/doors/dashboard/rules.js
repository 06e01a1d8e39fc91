/* Traffic rules and turns at maintenance, as `discoctl traffic list -o json` has them. Pure. */

const ENDING_ACTION = {pause: "resume", weight: "unweight", turn: "end-turn"};

const shellWord = word =>
  /^[\w@%+=:,./-]+$/.test(word) ? word : `'${word.replaceAll("'", `'"'"'`)}'`;

const selectorOf = ({service, tags, node}) =>
  [service, ...tags.flatMap(tag => ["--tag", tag]), node && "--node", node]
    .filter(word => word !== null)
    .map(shellWord)
    .join(" ")
    .replace(/\p{Cc}/gu, "\ufffd"); // users paste it into a terminal

const effectOf = rule => (rule.weight ? `weight ${rule.weight}` : rule.action);
const endCommand = rule => `discoctl traffic ${ENDING_ACTION[rule.action]} ${selectorOf(rule)}`;

const selects = (rule, it) =>
  rule.action !== "turn" &&
  (rule.service ?? it.service) === it.service &&
  (rule.node ?? it.node) === it.node &&
  rule.tags.every(tag => it.tags.includes(tag));

/** The rules that name a service or a node, or that select one of its cells. */
const rulesOf = (view, kind, name, cells) =>
  view.rules.filter(rule => rule[kind] === name || cells.some(({it}) => selects(rule, it)));

/** The rule of a whole node: its "pause" or its "turn". */
const nodeRule = (view, node, action) =>
  view.rules.find(it => it.node === node && !it.service && it.action === action);

/** Such as "2 instances · by alice on h2, 5 min ago · until 14:05:00". */
function ruleFacts(view, rule, at) {
  const since = Date.parse(rule.at);
  const origin = `by ${rule.by}, ${span(at - since)} ago`;
  if (rule.action === "turn") {
    return `${origin} · ${rule.node} ${turnStanding(view, rule.node, since, at).text}`;
  }
  const count = !view.isPast && plural(rule.instances, "instance"); // it is that of the present
  return [count, origin, untilText(endOf([rule]), at) || "no end"].filter(Boolean).join(" · ");
}

/** A turn leaves only its node's maintenance on record. */
const mayBeOfRule = event => event.cause === "traffic" || subjectOf(event).node_maint;

/** What the list of rules leaves open, or "". An empty list without this means that none is set. */
function rulesCaveat({rules, rulesError, unapplied, isPast, log}) {
  if (rulesError) {
    const known = rules.length ? " These are the last known ones." : "";
    return `The traffic rules are unknown: ${rulesError}.${known}`;
  }
  if (isPast) {
    const hadRules = rules.length > 0 || log.some(mayBeOfRule);
    return hadRules ? "Rules that have ended or changed since are not on record." : "";
  }
  if (!rules.length || !unapplied.length) return "";
  return `${upper(listed(unapplied, "node"))} may be serving without these rules.`;
}
