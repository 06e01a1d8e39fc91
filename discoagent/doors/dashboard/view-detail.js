/* The detail of a service, an instance or a node. The address's hash says which is open. */

const DETAIL_ROWS_MAX = 300;
const SHARES_MAX = 12;
const REMARKS_MAX = 50;
const STORY_MAX = 50;
const NAME_COUNTS = {service: 1, instance: 3, node: 1}; // in the hash of each kind
const PORT_TEXT = {
  open: "it answers",
  refused: "refused: the host is up, the agent is not",
  mute: "it accepts connections, but does not answer",
  silent: "no answer",
};

let openRow = null; // of the open service or node
let openedFrom = null; // the element that gets the focus back

function unescaped(text) {
  try {
    return decodeURIComponent(text);
  } catch {
    return "";
  }
}

function route() {
  const [kind, ...names] = location.hash.slice(1).split("/").map(unescaped);
  const wasOpen = Boolean(opened);
  opened = NAME_COUNTS[kind] === names.length ? {kind, names, hash: location.hash} : null;
  if (opened && !wasOpen) openedFrom = document.activeElement;
  if (!isShown) return;
  $("detail").replaceChildren();
  render();
  if (opened) {
    $("detail").scrollTop = 0;
    $("detail").querySelector("h2").focus({preventScroll: true});
  } else if (wasOpen && openedFrom?.isConnected) openedFrom.focus({preventScroll: true});
  fetchDetail();
}

function closeDetail() {
  history.pushState(null, "", location.pathname + location.search);
  route();
}

function renderDetail(at) {
  const aside = $("detail");
  document.body.classList.toggle("opened", Boolean(opened));
  setHidden(aside, !opened);
  for (const id of LISTS) $(id).toggleAttribute("inert", Boolean(opened) && narrow.matches);
  openRow?.classList.remove("open");
  if (!opened) return;
  const {kind, names, hash} = opened;
  const link = `:is(#services, #nodes) a.name[href="${CSS.escape(hash)}"]`;
  openRow = document.querySelector(link)?.parentElement;
  openRow?.classList.add("open");
  const describe = {service: serviceDetail, instance: instanceDetail, node: nodeDetail}[kind];
  const parts = view.isOnRecord ? describe(at, ...names) : [stateLine(NEUTRAL, "Not on record")];
  const body = el("div", {}, ...parts);
  if (aside.lastChild) return adjust(aside.lastChild, body);

  const close = el("button", {}, "Close");
  close.onclick = closeDetail;
  const title = el("h2", {tabindex: "-1"}, names[kind === "instance" ? 1 : 0]);
  aside.append(el("div", {class: "top"}, el("span", {}, upper(kind)), close), title, body);
}

const stateLine = (level, text) =>
  el(
    "p",
    {class: level >= IMPAIRED ? "state bad" : "state"},
    isLastKnown() && "Last known: ",
    text,
  );
const mono = text => el("span", {class: "mono"}, text);
const tagElements = tags => tags.map(tag => el("span", {class: "tag"}, tag));
const underlinedLink = (kind, name) => el("a", {href: path(kind, name)}, el("u", {}, name));

/** A part with a heading; its key keeps it apart from parts that come and go. */
const part = (key, heading, ...children) =>
  el("div", {"data-key": key}, el("h3", {}, heading), ...children);

/** A list of [name, value], without those that have no value. */
function facts(entries) {
  const items = entries
    .filter(([, value]) => value)
    .flatMap(([name, value]) => [
      el("dt", {"data-key": name}, name),
      el("dd", {"data-key": name}, ...[value].flat()),
    ]);
  return el("dl", {class: "facts", "data-key": "facts"}, ...items);
}

function maintenanceText(maint) {
  if (!maint) return "";
  return [maint.reason ?? "on", untilText(endOf([maint]), now())].filter(Boolean).join(", ");
}

/** The latest of some events, newest first. `isNamed`: each line names its instance. */
function story(events, {isNamed}) {
  const seen = new Map(); // events of one instance can have the same time
  const lines = events.slice(-STORY_MAX).map(event => {
    const it = subjectOf(event);
    const key = `${nameOf(it)} ${event.at}`;
    seen.set(key, (seen.get(key) ?? 0) + 1);
    const text = el(
      "span",
      {class: toneOf(event)},
      isNamed ? ` ${phrase(event)}` : upper(phrase(event)),
    );
    const by = [isNamed && it.node, author(event)].filter(Boolean).join(" · ");
    const what = el(
      "div",
      {class: "what"},
      isNamed && el("b", {}, it.id),
      text,
      el("p", {class: "by"}, by),
    );
    return el(
      "li",
      {"data-key": `${key} ${seen.get(key)}`},
      timeElement(Date.parse(event.at)),
      what,
    );
  });
  return (
    lines.length > 0 && part("story", "History", el("ul", {class: "story"}, ...lines.reverse()))
  );
}

/** Cells as rows, the unwell first. `other` is the field beside the id: "service" or "node". */
function instanceRows(cells, other, at) {
  if (!cells.length) return null;
  const byPlace = byName(({it}) => `${it[other]} ${it.id}`);
  const rank = cell => (cell.event ? 0 : cell.state === "passing" ? 2 : 1);
  const sorted = cells.toSorted((a, b) => rank(a) - rank(b) || byPlace(a, b));
  const rows = sorted.slice(0, DETAIL_ROWS_MAX).map(cell => {
    const {it, state, event} = cell;
    const label = event
      ? `${state} ${span(at - event.t)} ago`
      : it.paused
        ? "paused"
        : state !== "passing" && state;
    return el(
      "li",
      {class: "row", "data-key": nameOf(it)},
      el("span", {class: signClass(cellLevel(cell))}),
      el("a", {class: "name", href: pathOf(it)}, it.id),
      el("span", {class: "soft"}, [label, it[other]].filter(Boolean).join(", ")),
      el(
        "p",
        {class: "why"},
        mono(endpoint(it)),
        " ",
        ...tagElements(it.tags),
        weightOf(cell) !== 1 && `weight\u00a0${weightOf(cell)}`,
      ),
    );
  });
  const held = cells.filter(it => !it.event).length;
  const stopped = cells.filter(it => it.state === "stopped").length;
  const lost = cells.length - held - stopped;
  const counts = [
    held && plural(held, "instance"),
    lost && `${lost} lost`,
    stopped && `${stopped} stopped`,
  ];
  const rest = cells.length - rows.length;
  return part(
    "instances",
    counts.filter(Boolean).join(", "),
    el("ul", {class: "list"}, ...rows),
    rest > 0 && el("p", {class: "soft"}, `and ${rest} more`),
  );
}

/** The shares of a service, unless all its instances are alike. */
function shareTable(service) {
  const groups = shares(view, service);
  if (groups.length < 2) return null;
  const label = groups[0].place ? "Tags, nodes" : "Tags";
  const head = [label, "State", "Weight", "Instances", "Share"].map(it => el("th", {}, it));
  const hasRow = (group, index) => index < SHARES_MAX || group.isRuled;
  const rows = groups.filter(hasRow).map(({tags, place, label: state, weight, count, share}) => {
    const values = [state, `${weight}`, `${count}`, percent(share)].map(it => el("td", {}, it));
    const which = el("td", {}, ...tagElements(tags), place || (!tags.length && "none"));
    return el("tr", {}, which, ...values);
  });
  const rest = groups.filter((group, index) => !hasRow(group, index));
  const others = `and ${plural(
    sum(rest, it => it.count),
    "more instance",
  )} with ${percent(sum(rest, it => it.share))}`;
  return part(
    "shares",
    "Shares of traffic",
    el(
      "table",
      {class: "shares"},
      el("thead", {}, el("tr", {}, ...head)),
      el("tbody", {}, ...rows),
    ),
    rest.length > 0 && el("p", {class: "soft"}, others),
  );
}

function serviceDetail(at, name) {
  const service = view.services.get(name);
  const events = story(
    view.log.filter(it => subjectOf(it).service === name),
    {isNamed: true},
  );
  const rules = rulesPart(rulesOf(view, "service", name, service?.verdict.cells ?? []), at);
  if (!service) return [stateLine(WELL, "No instance"), rules, events];
  const {level, usable, cells, isStopped} = service.verdict;
  const text = !usable
    ? "No instance is usable"
    : usable < cells.length
      ? `${usable} of ${cells.length} instances are usable`
      : "All instances are usable";
  return [
    stateLine(level, isStopped ? "Stopped" : text),
    ...[...because(service.verdict, at, REMARKS_MAX), ...displayNameRemark(service.verdict)].map(
      parts => el("p", {class: "soft"}, ...parts),
    ),
    rules,
    shareTable(service),
    instanceRows(cells, "node", at),
    events,
  ];
}

function instanceDetail(at, service, id, node) {
  const name = nameOf({service, id, node});
  const cell = view.services
    .get(service)
    ?.verdict.cells.find(({it}) => it.id === id && it.node === node);
  const fetched = fetchedDetail?.name === name ? fetchedDetail : null;
  const logged = view.log.filter(event => nameOf(subjectOf(event)) === name);
  const told = fetched?.events.filter(event => event.t <= at) ?? [];
  const events = told.length > logged.length ? told : logged;
  const last = events.at(-1);
  if (!cell && !last)
    return [stateLine(IMPAIRED, "There is no such instance, and none is on record.")];

  const it = cell?.it ?? subjectOf(last);
  const checks = (!view.isPast && fetched?.checks) || it.checks;
  const {kind, pid, ttl_ms} = it.lifetime;
  const registeredAt = Date.parse(it.registered_at);
  return [
    cell
      ? stateLine(cellLevel(cell), upper(remarkText(remarkOn(view, cell), at)))
      : stateLine(isFailure(last) ? DOWN : WELL, `Gone for ${span(at - last.t)}: ${phrase(last)}`),
    facts([
      ["Address", mono(endpoint(it))],
      ["Service", underlinedLink("service", service)],
      ["Shown as", it.display_name],
      ["Node", underlinedLink("node", node)],
      ["Maintenance", maintenanceText(it.own_maint)],
      ["Node maintenance", maintenanceText(it.node_maint)],
      ["Weight", it.weights && `${it.weights.passing}, with a warning ${it.weights.warning}`],
      ["Owner", actor(it.owner)],
      ["Program", it.owner?.exe],
      [
        "Lifetime",
        {
          process: `until process ${pid} ends`,
          lease: `lease of ${fine(ttl_ms)}`,
          static: "until it is deregistered",
        }[kind],
      ],
      ["Tags", it.tags.length && tagElements(it.tags)],
      ["Meta", pairs(it.meta).join("\n")],
      ["Registered", `${stamp(registeredAt)}, ${span(at - registeredAt)} ago`],
    ]),
    rulesPart(
      view.rules.filter(rule => selects(rule, it)),
      at,
    ),
    checks.length > 0 &&
      part("checks", "Health checks", el("ul", {class: "story"}, ...checks.map(checkLine))),
    story(events, {isNamed: false}),
  ];
}

function checkLine(check) {
  const schedule = [
    `every ${fine(check.interval_ms)}`,
    check.failures > 1 && `failed ${check.failures} times in a row`,
  ];
  const result = check.output
    ? el("p", {class: "by mono"}, check.output)
    : check.reason &&
      el("p", {class: "by"}, [check.reason, check.reason_detail].filter(Boolean).join(": "));
  return el(
    "li",
    {},
    el("span", {class: check.state === "critical" ? "bad" : "soft"}, check.state),
    el(
      "div",
      {class: "what"},
      checkName(check),
      el("p", {class: "by"}, schedule.filter(Boolean).join(", ")),
      result,
    ),
  );
}

function nodeDetail(at, node) {
  const member = view.nodes.get(node);
  const why = view.isPast ? null : present.evidence.get(node);
  const cells = [...view.services.values()].flatMap(it =>
    it.verdict.cells.filter(cell => cell.it.node === node),
  );
  const state = member?.state ?? why?.state;
  const rules = rulesPart(rulesOf(view, "node", node, cells), at);
  if (!state && !cells.length)
    return [stateLine(IMPAIRED, "There is no such node in this cluster."), rules];
  return [
    stateLine(
      NODE_LEVEL[state] ?? NOTABLE,
      upper(nodeStateText(view, node, state ?? "unknown", at)),
    ),
    facts([
      ["Maintenance", maintenanceText(member?.maint)],
      ["Failing checks", failingChecks(member?.checks)],
      ["Address", member?.address && mono(member.address)],
      ["Labels", pairs(member?.labels).join("\n")],
      ["Version", member?.version],
    ]),
    rules,
    why?.evidence && part("evidence", "Evidence", evidenceFacts(why.evidence)),
    transitionList(view.transitions.filter(it => it.node === node)),
    instanceRows(cells, "service", at),
  ];
}

function evidenceFacts(it) {
  const ago = ms => (typeof ms === "number" ? `${fine(ms)} ago` : null);
  const witnesses = it.witnesses.map(
    ({node, heard_ms}) => `${node}: last contact ${ago(heard_ms) ?? "unknown"}`,
  );
  return facts([
    ["Last heard", ago(it.spoke_ms) ?? "never"],
    ["Last answer", ago(it.answered_ms)],
    ["Seen by", it.told_by && `${it.told_by}, ${ago(it.told_ms)}`],
    ["Asked", witnesses.join("\n")],
    ["Port", it.port && `${PORT_TEXT[it.port] ?? it.port}, tried ${ago(it.dialled_ms)}`],
    ["Closed or mute", it.refused_by && `for ${it.refused_by}, ${ago(it.refused_ms)}`],
    ["Farewell", it.farewell && "the agent announced that it stops"],
    [
      "Others",
      it.silent && `${it.silent} of ${it.present} nodes are silent: this agent may be cut off`,
    ],
  ]);
}

function transitionList(transitions) {
  if (transitions.length < 2 && !transitions[0]?.reason) return null;
  const lines = transitions
    .slice(-STORY_MAX)
    .map(({t, before, after, reason}) =>
      el(
        "li",
        {"data-key": `${t} ${before} ${after}`},
        timeElement(t),
        el(
          "div",
          {class: "what"},
          `${before ?? "new"} → ${after}`,
          reason && el("p", {class: "by"}, reason),
        ),
      ),
    );
  return part("transitions", "States", el("ul", {class: "story"}, ...lines.reverse()));
}
