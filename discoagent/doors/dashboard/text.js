"use strict";
/* The page shows one view of the cluster: the present, which the stream of events changes, or a past
   moment, made from the present by undoing events. What comes from the cluster is only ever set as
   text, never as markup. */

const STRIP_MS = 600_000; // of the strip and its slider
const LOST_MS = 3_600_000; // for which an instance that failed and was not replaced is shown
const LOG_MAX = 10_000; // events held
const CELLS_MAX = 500; // of one service
const FEED_MAX = 150; // lines of what happened
const RENDER_MS = 500; // between two renderings, so that a flood of events costs little
const USABLE = new Set(["passing", "warning", "suspect", "restarting"]);
const OVERLAID = new Set(["passing", "warning"]);
const PLANNED = new Set(["maint", "draining"]);
const EXPECTED = new Set([
  "exit:0",
  "exit:SIGTERM",
  "exit:SIGINT",
  "exit:SIGHUP",
  "exit:130",
  "exit:143",
]);
const NODE_LEVEL = {alive: 0, suspect: 1, restarting: 1, down: 3, left: 9};
const narrow = matchMedia("(max-width: 759px)");
const $ = id => document.getElementById(id);

/* -- text ------------------------------------------------------------------------------------- */

const TIME = new Intl.DateTimeFormat([], {
  hour: "2-digit",
  minute: "2-digit",
  second: "2-digit",
  hourCycle: "h23",
});
const DAY = new Intl.DateTimeFormat([], {day: "numeric", month: "short"});
const clock = t => TIME.format(t);
const isToday = t => DAY.format(t) === DAY.format(now());
const stamp = t => (isToday(t) ? clock(t) : `${DAY.format(t)} ${clock(t)}`);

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

/** Texts in which numbers sort by value: node-2 before node-10. */
const orders = new Map();
function order(name) {
  let found = orders.get(name);
  if (found === undefined) {
    if (orders.size > 50_000) orders.clear();
    orders.set(name, (found = name.replace(/\d+/g, digits => digits.padStart(9, "0"))));
  }
  return found;
}
const byName = name => (a, b) => {
  const x = order(name(a)),
    y = order(name(b));
  return x < y ? -1 : x > y ? 1 : 0;
};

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
      if (before?.state === instance.state && instance.reason)
        return `still ${instance.state}: ${instance.reason}`;
      const failing = instance.checks.filter(it => it.state !== "passing").map(checkName);
      return `${before?.state ?? "pending"} → ${instance.state}${failing.length ? `: check ${failing.join(", ")}` : ""}`;
    }
    case "maint":
      if (instance.maint)
        return `maintenance${instance.maint.reason ? `: ${instance.maint.reason}` : ""}`;
      return before?.state === "draining" ? "no longer draining" : "maintenance ended";
    case "drained":
      return "draining";
    case "check-expired":
      return "removed, a check was critical for too long";
    case "lease-expired":
      return "lease expired";
    case "node-down":
      return `hidden, ${before.node} is down`;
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

const lossText = event =>
  event.cause === "node-down" ? `${event.before.node} is down` : phrase(event);

function differences(before, after) {
  const shown = it => ({
    address: endpoint(it),
    state: it.state,
    tags: it.tags.join(", "),
    weight: it.weights?.passing ?? 1,
    ...it.meta,
  });
  const [was, is] = [shown(before), shown(after)],
    names = Object.keys({...was, ...is}).filter(name => was[name] !== is[name]);
  return (
    names.map(name => `${name} ${was[name] || "none"} → ${is[name] || "none"}`).join(", ") ||
    "updated"
  );
}
