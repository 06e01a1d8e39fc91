/* Words for times, numbers, instances and events. Pure. */

const EXPIRY_SKEW_MS = 1000; // the end of a pause is by the clock of its author
const TIME = new Intl.DateTimeFormat([], {
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  hourCycle: "h23",
});
const DAY = new Intl.DateTimeFormat([], {day: "numeric", month: "short"});
const DATE = new Intl.DateTimeFormat([], {day: "numeric", month: "short", year: "numeric"});
const ZONE = new Intl.DateTimeFormat([], {timeZoneName: "short"});

/** A time that is clear on any day, and anywhere. */
function fullTimestamp(t) {
  const zone = ZONE.formatToParts(t).find(it => it.type === "timeZoneName").value;
  return `${DATE.format(t)} ${TIME.format(t)} ${zone}`;
}

/** The time of day of `t`, with its date unless that is the date of `today`. */
function timestamp(t, today) {
  const day = DAY.format(t);
  return day === DAY.format(today) ? TIME.format(t) : `${day} ${TIME.format(t)}`;
}

function span(ms) {
  const s = Math.max(0, ms) / 1000;
  if (s < 59.5) return `${Math.round(s)} s`;
  if (s < 3600) return `${Math.max(1, Math.floor(s / 60))} min`;
  return s < 172_800 ? `${Math.floor(s / 3600)} h` : `${Math.floor(s / 86_400)} d`;
}
const fine = ms =>
  ms < 1000 ? `${Math.round(ms)} ms` : ms < 60_000 ? `${+(ms / 1000).toFixed(1)} s` : span(ms);
const plural = (n, one, many = `${one}s`) => `${n.toLocaleString("en")} ${n === 1 ? one : many}`;
const upper = text => text.charAt(0).toUpperCase() + text.slice(1);
const endpoint = it =>
  it.port === null
    ? it.address
    : `${it.address.includes(":") ? `[${it.address}]` : it.address}:${it.port}`;
const base = path => path.slice(path.lastIndexOf("/") + 1);

const pairs = object => Object.entries(object ?? {}).map(pair => pair.join("="));

/** Like `discoctl`, this rounds 6.25 to the even digit. */
function percent(share) {
  const value = 100 * share;
  return `${(value % 1 === 0.25 ? value - 0.05 : value).toFixed(1)}%`;
}

/** The time at which the last of some maintenances or rules ends; null if one has no end. */
const endOf = modes =>
  modes.length && modes.every(it => it.until)
    ? modes.reduce((t, it) => Math.max(t, Date.parse(it.until)), 0)
    : null;
const untilText = (end, today) => (end ? `until ${timestamp(end, today)}` : "");
const modesOf = it => [it.own_maint, it.node_maint, it.paused].filter(Boolean);

const orders = new Map(); // the cache of `order`

/** A text in which numbers sort by value: node-2 before node-10. */
function order(name) {
  let found = orders.get(name);
  if (found === undefined) {
    if (orders.size > 50_000) orders.clear();
    orders.set(name, (found = name.replace(/\d+/g, digits => digits.padStart(9, "0"))));
  }
  return found;
}
const compare = (a, b) => (a < b ? -1 : a > b ? 1 : 0);
const byName = name => (a, b) => compare(order(name(a)), order(name(b)));

function actor(it) {
  if (!it) return "";
  const parts = [
    it.unit ?? (it.exe && base(it.exe)),
    it.pid !== null && `pid\u00a0${it.pid}`,
    `uid\u00a0${it.uid}`,
  ];
  return parts.filter(Boolean).join(", ");
}

function checkName(it) {
  if (it.name ?? it.id) return it.name ?? it.id;
  const what = it.command ? it.command.join(" ") : it.target;
  if (it.kind === "http" && what?.startsWith("http")) return what;
  return what ? `${it.kind} ${what}` : it.kind;
}

const failingChecks = checks =>
  (checks ?? [])
    .filter(it => it.state !== "passing")
    .map(checkName)
    .join(", ");

/** The checks of an instance and its node that fail, although its state does not show that. */
function hiddenFailures(it) {
  const failing = failingChecks([...it.checks, ...it.node_checks]);
  return failing && `check ${failing} does not pass`;
}

function exitText(cause) {
  const code = cause.slice(5);
  if (!code) return "process ended";
  if (code.startsWith("SIG")) return `killed by ${code}`;
  return code === "0" ? "ended with exit code 0" : `failed with exit code ${code}`;
}

/** What an event did to its instance and why, in a few words. */
function phrase(event) {
  const {cause, kind, before, instance} = event;
  if (cause?.startsWith("exit")) return exitText(cause);
  switch (cause) {
    case "check": {
      if (PLANNED.has(instance.state))
        return `${hiddenFailures(instance) || "checks pass"}, still ${modeText(instance)}`;
      if (before?.state === instance.state && instance.reason)
        return `still ${instance.state}: ${instance.reason}`;
      const failing = failingChecks(instance.checks);
      return `${before?.state ?? "pending"} → ${instance.state}${failing && `: check ${failing}`}`;
    }
    case "maint":
      if (instance.paused && !instance.own_maint && !instance.node_maint) {
        return `${before.own_maint || before.node_maint ? "maintenance" : "draining"} ended, still paused`;
      }
      if (instance.maint && before?.maint && instance.maint.reason === before.maint.reason) {
        const until = untilText(endOf([instance.maint]), Date.parse(event.at));
        return `still in maintenance ${until}`.trim(); // as when a turn's job renews it
      }
      if (instance.maint)
        return `maintenance${instance.maint.reason ? `: ${instance.maint.reason}` : ""}`;
      return before?.state === "draining" ? "no longer draining" : "maintenance ended";
    case "traffic":
      if (!instance.paused && before.paused) {
        const end = endOf([before.paused]) ?? Infinity;
        return Date.parse(event.at) >= end - EXPIRY_SKEW_MS ? "pause expired" : "resumed";
      }
      if (instance.paused && instance.paused.reason !== before.paused?.reason)
        return pauseText(instance);
      return `${differences(before, instance)} by a traffic rule`;
    case "drained":
      return "draining";
    case "check-expired":
      return "removed, a check was critical for too long";
    case "lease-expired":
      return "lease expired";
    case "node-down":
      return `hidden when ${before.node} went down`;
    case "node-left":
      return `removed, ${before.node} left`;
    case "node-forgotten":
      return `removed, ${before.node} was forgotten`;
    case "node-returned":
      return `back, ${instance.node} returned`;
    case "restored":
      return `restored from the state directory of ${instance.node}`;
    case "replaced":
      return "taken over by another owner";
    case "updated":
      return before ? differences(before, instance) : "updated";
    case "reload":
      return `${kind} by the service files`;
    case "unknown":
      return `${kind}, cause unknown`;
    default:
      return cause ?? kind;
  }
}

function modeText({state, own_maint, node_maint, paused}) {
  if (state === "draining") return state;
  return paused && !own_maint && !node_maint ? "paused" : "in maintenance";
}

/** The reason of a pause names its author. */
const pauseText = it => (it.paused ? (it.paused.reason ?? "paused") : "");

/** Who caused an event: its actor, or the process that ended. */
const author = event =>
  actor(event.actor ?? (event.cause.startsWith("exit") ? event.before.owner : null));

function differences(before, after) {
  const shown = it => {
    const fields = {
      address: endpoint(it),
      state: it.state,
      tags: it.tags.join(", "),
      weight: `${it.weights?.passing ?? 1}`,
    };
    const label = key => (Object.hasOwn(fields, key) ? `meta ${key}` : key);
    const meta = Object.entries(it.meta ?? {}).map(([key, value]) => [label(key), value]);
    return new Map([...Object.entries(fields), ...meta]);
  };
  const [was, is] = [shown(before), shown(after)];
  const changes = [...new Set([...was.keys(), ...is.keys()])]
    .filter(name => was.get(name) !== is.get(name))
    .map(name => `${name} ${was.get(name) || "none"} → ${is.get(name) || "none"}`);
  return changes.join(", ") || "updated";
}
