/* The one sentence on a view, the lines below it, and the figures beside it. Pure. */

const NAMES_MAX = 6; // of services in the deck

const isTroubled = datacenter => datacenter.state === "unreachable" || datacenter.state === "stale";

/** "a", "a and b" or "3 services". */
const listed = (items, noun) =>
  items.length > 2 ? plural(items.length, noun) : items.map(it => it.name ?? it.node).join(" and ");
const are = (items, noun) => `${listed(items, noun)} ${items.length === 1 ? "is" : "are"}`;

function firstNames(names) {
  const rest = names.length - NAMES_MAX;
  return `${names.slice(0, NAMES_MAX).join(", ")}${rest > 0 ? ` and ${rest} more` : ""}`;
}

/** Return {text, level, deck, figures, alarms} for the result of `survey`. */
function headline(view, all, at) {
  if (!view.isOnRecord) {
    const deck = "The page has no events from this time.";
    return {text: "Not on record", level: NEUTRAL, deck, figures: [], alarms: 0};
  }
  const services = all.filter(it => !it.verdict.isStopped);
  const stopped = all.filter(it => it.verdict.isStopped);
  const turns = turnsOf(view, at);
  const usualTurns = turns.filter(it => !it.isHeld);
  const findings = findingsOf(view, services, turns, at);
  const [first = calm(view, services, stopped, turns, at), ...others] = findings;
  const isBlind = [...view.nodes.values()].some(it => it.state === "unknown");
  const deck = [
    first.explain(),
    ...others.filter(it => it.brief).map(it => `${it.brief}.`),
    usualTurns.length && turnsText(usualTurns, at),
    stopped.length && `Stopped: ${listed(stopped, "service")}.`,
    isBlind && "The agent has started since, and may have missed changes of this time.",
  ];
  return {
    text: first.text,
    level: first.level,
    deck: deck.filter(Boolean).join(" "),
    figures: figuresOf(view, services),
    alarms: sum(findings, it => it.alarms ?? 0),
  };
}

/** All that is not well, the most severe first. `brief` is for a finding below the headline. */
function findingsOf(view, services, turns, at) {
  const withLevel = level => services.filter(it => it.verdict.level === level);
  const [down, impaired, notable] = [DOWN, IMPAIRED, NOTABLE].map(withLevel);
  const idle = notable.filter(it => !it.verdict.usable);
  const nodes = [...view.nodes.values()];
  const nodesDown = nodes.filter(it => it.state === "down");
  const nodesUnsure = nodes.filter(it => OVERLAYS.has(it.state));
  // A single peer that is down is named instead.
  const isCutOff =
    nodesDown.length > 1 && nodes.filter(it => it.state !== "left").length === nodesDown.length + 1;

  const ofServices = (level, found, text, label) => ({
    level,
    text,
    brief: `${label}: ${listed(found, "service")}`,
    explain: () => explainServices(found, at),
    alarms: found.length,
  });
  const explainNotable = () => notable.length > 0 && explainServices(notable, at, {isNamed: false});
  const explainNodes = found =>
    found.length > 2
      ? `${are(found, "node")} ${[...new Set(found.map(it => it.state))].join(" or ")}.`
      : found.map(it => `${it.node} is ${nodeStateText(view, it.node, it.state, at)}.`).join(" ");
  const have = idle.length === 1 ? "has" : "have";

  // Each finding that says "up" comes after all that have a service without a usable instance.
  return [
    isCutOff && {
      level: IMPAIRED,
      text: "All other nodes are down, or this host is cut off",
      explain: () => "Check this host's network and firewall first: the others may be fine.",
    },
    down.length && ofServices(DOWN, down, `${are(down, "service")} down`, "Down"),
    impaired.length &&
      ofServices(IMPAIRED, impaired, `${are(impaired, "service")} impaired`, "Impaired"),
    view.status.alone && {
      level: IMPAIRED,
      text: "This agent has reached no peer",
      brief: "This agent has reached no peer",
      explain: () => "The page shows only the services of its host.",
    },
    ...datacenterFindings(view.datacenters ?? []),
    idle.length &&
      ofServices(
        NOTABLE,
        idle,
        `${listed(idle, "service")} ${have} no usable instance`,
        "No usable instance",
      ),
    heldTurnsFinding(turns, at),
    nodesDown.length && {
      level: NOTABLE,
      text: `${are(nodesDown, "node")} down${services.length ? ", all services are up" : ""}`,
      brief: !isCutOff && `Down: ${listed(nodesDown, "node")}`,
      explain: () => explainNotable() || explainNodes(nodesDown),
    },
    services.length &&
      (notable.length || nodesUnsure.length) && {
        level: NOTABLE,
        text: "All services are up",
        explain: () => explainNotable() || explainNodes(nodesUnsure),
      },
  ].filter(Boolean);
}

function heldTurnsFinding(turns, at) {
  const held = turns.filter(it => it.isHeld);
  if (!held.length) return null;
  const whose = held.length === 1 ? "its turn" : "their turns";
  const text = `${are(held, "node")} not back from ${whose}`;
  const alarms = held.filter(it => it.isAlarm).length;
  return {level: NOTABLE, text, brief: text, explain: () => turnsText(held, at), alarms};
}

/** The latest remark on some services. `isNamed`: the headline has their names, if they are few. */
function explainServices(services, at, {isNamed = true} = {}) {
  const since = service => service.verdict.remarks.reduce((t, it) => Math.max(t, it.since), 0);
  const latest = services.reduce((a, b) => (since(b) > since(a) ? b : a));
  const {remarks} = latest.verdict;
  const remark = latestOf(remarks.filter(it => urgencyOf(it) === urgencyOf(remarks[0])));
  const text = `${because({remarks: [remark]}, at)[0].join("")}.`;
  if (services.length === 1) return isNamed ? text : `${latest.name}: ${text}`;
  const last = `The last was ${latest.name}: ${text}`;
  if (services.length === 2 && isNamed) return last;
  return `${firstNames(services.map(it => it.name))}. ${last}`;
}

function datacenterFindings(datacenters) {
  if (datacenters.length === 1 && !datacenters[0].gateways) {
    const text = "No gateway answers";
    const explain = () => "Services of other datacenters cannot be found from here.";
    return [{level: IMPAIRED, text, brief: text, explain}];
  }
  return Object.entries({unreachable: IMPAIRED, stale: NOTABLE}).flatMap(([state, level]) => {
    const found = datacenters.filter(it => it.state === state);
    if (!found.length) return [];
    const text = `${are(found, "datacenter")} ${state}`;
    const alarms = level === IMPAIRED ? found.length : 0;
    return [{level, text, brief: text, explain: () => explainDatacenter(found[0]), alarms}];
  });
}

function explainDatacenter({name, state, heard_ms, error}) {
  const heard =
    heard_ms === null
      ? `There is no answer from ${name} yet`
      : `The last answer from ${name} was ${span(heard_ms)} ago`;
  const effect =
    state === "stale"
      ? "clients get its last known instances"
      : "its services cannot be found from here";
  return `${heard}, so ${effect}.${error ? ` ${upper(error)}.` : ""}`;
}

/** The headline without a finding. "All is well" needs the state of all nodes, turns and
    datacenters. */
function calm(view, services, stopped, turns, at) {
  if (!services.length) {
    const text = view.isPast || stopped.length ? "No services" : "No services yet";
    return {level: WELL, text, explain: () => ""};
  }
  const isKnown =
    view.datacenters &&
    [...view.nodes.values()].every(it => it.state !== "unknown") &&
    !turns.some(it => it.isReturning);
  const explain = () => {
    const failure = view.log.findLast(isFailure);
    if (!failure) return "No failure is on record.";
    return `The last failure was ${span(at - failure.t)} ago: ${nameOf(subjectOf(failure))} ${phrase(failure)}.`;
  };
  return {level: WELL, text: isKnown ? "All is well" : "All services are up", explain};
}

/** Return [{label, value, isLoud}]. Only a failure makes a figure loud. */
function figuresOf(view, services) {
  const count = (label, number, isLoud = false) => ({
    label,
    value: number.toLocaleString("en"),
    isLoud,
  });
  const fraction = (label, all, isBad) => {
    const bad = all.filter(isBad).length;
    return bad
      ? {label, value: `${all.length - bad}/${all.length}`, isLoud: true}
      : count(label, all.length);
  };
  const nodes = [...view.nodes.values()].filter(it => it.state !== "left");
  const verdicts = services.map(it => it.verdict);
  const total = sum(verdicts, it => it.total);
  const unusable = total - sum(verdicts, it => it.usable);
  const losses = sum(verdicts, it => it.cells.length) - total;
  const hasCell = state =>
    verdicts.some(it => it.hasRemarks && it.cells.some(cell => cell.state === state));
  return [
    view.datacenters?.length > 1 && fraction("Datacenters", view.datacenters, isTroubled),
    fraction("Nodes", nodes, it => it.state === "down"),
    count("Services", services.length),
    count("Instances", total),
    count("Not usable", unusable, unusable > 0 && verdicts.some(it => it.level >= IMPAIRED)),
    losses > 0 && count("Lost", losses, hasCell("lost")),
  ].filter(Boolean);
}
