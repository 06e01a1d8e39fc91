/* -- one thing opened ------------------------------------------------------------------------- */

const stories = new Map(); // instance -> its events since it was last added, as the agent told them
let opened = null,
  opener = null;

function route() {
  const [kind, ...names] = location.hash.slice(1).split("/").map(unescaped);
  const next =
    {service: 1, instance: 3, node: 1}[kind] === names.length
      ? {kind, names, key: location.hash}
      : null;
  const active = document.activeElement;
  if (next && !opened) opener = active;
  const closed = opened && !next;
  opened = next;
  if (!ready) return;
  $("detail").drawn = null;
  render();
  for (const section of [$("services"), $("nodes"), $("events")])
    section.inert = Boolean(opened) && narrow.matches;
  if (opened) {
    $("detail").scrollTop = 0;
    $("detail").querySelector("h2").focus({preventScroll: true});
  } else if (closed && opener?.isConnected) opener.focus({preventScroll: true});
  refresh();
}

const close = () => {
  history.pushState(null, "", location.pathname + location.search);
  route();
};

function renderDetail() {
  const aside = $("detail");
  document.body.classList.toggle("opened", Boolean(opened));
  hide(aside, !opened);
  for (const row of document.querySelectorAll(".row.open")) row.classList.remove("open");
  if (!opened) {
    aside.drawn = null;
    return;
  }
  document
    .querySelector(`main a.name[href="${CSS.escape(opened.key)}"]`)
    ?.parentElement.classList.add("open");
  const [title, ...parts] = {service: serviceDetail, instance: instanceDetail, node: nodeDetail}[
    opened.kind
  ](...opened.names);
  const made = el("div", {}, ...parts),
    drawn = `${title}${made.innerHTML}`;
  if (aside.drawn === drawn) return; // so that a selection in it stays
  const fresh = aside.drawn === null,
    back = el("button", {}, "Close");
  back.onclick = close;
  if (fresh)
    aside.replaceChildren(
      el("div", {class: "top"}, el("span", {}, upper(opened.kind)), back),
      el("h2", {tabindex: "-1"}, title),
      made,
    );
  else aside.lastChild.replaceWith(made);
  aside.drawn = drawn;
}

const facts = pairs =>
  el(
    "dl",
    {class: "facts"},
    ...pairs
      .filter(([, value]) => value)
      .flatMap(([name, value]) => [el("dt", {}, name), el("dd", {}, ...[value].flat())]),
  );
const tags = it => it.tags.map(tag => el("span", {class: "tag"}, tag));
const when = t => `${stamp(t)}, ${span((moment ?? now()) - t)} ago`;
const state = (level, text) =>
  el("p", {class: `state ${level > 1 && level < 9 ? "bad" : ""}`}, text);

/** The events of one instance, or of a service, whose lines name the instance. */
function story(events, ofService = false) {
  const lines = events.map(event => {
    const it = event.instance ?? event.before,
      text = phrase(event),
      bad = worse(event) ? "bad" : "";
    const what = ofService
      ? [el("b", {}, it.id), el("span", {class: bad}, ` ${text}`)]
      : [el("span", {class: bad}, upper(text))];
    const owner = actor(
      event.actor ?? (event.cause?.startsWith("exit") ? event.before.owner : null),
    );
    return el(
      "li",
      {},
      el("time", {datetime: event.at, title: event.at}, stamp(Date.parse(event.at))),
      el(
        "div",
        {class: "what"},
        ...what,
        el("p", {class: "by"}, [ofService && it.node, owner].filter(Boolean).join(" · ")),
      ),
    );
  });
  return lines.length ? [el("h3", {}, "History"), el("ul", {class: "story"}, ...lines)] : [];
}

/** Instances as rows, the unwell first; `other` is the name beside the id: of the service or node. */
function instanceRows(items, lost, other) {
  const order = byName(it => `${it[other]} ${it.id}`),
    at = moment ?? now();
  const gone = [...lost]
    .sort((a, b) => b.t - a.t)
    .map(event => [event.before, "lost", span(at - event.t)]);
  const held = [...items].sort(order).map(it => [it, view.state(it)]);
  const sorted = [
    ...gone,
    ...held.filter(([, shown]) => shown !== "passing"),
    ...held.filter(([, shown]) => shown === "passing"),
  ];
  const rows = sorted.slice(0, 300).map(([it, shown, age]) => {
    const level =
      shown === "passing"
        ? 0
        : shown === "critical" || shown === "lost"
          ? 3
          : PLANNED.has(shown)
            ? 9
            : 1;
    return el(
      "li",
      {class: "row"},
      el("span", {class: `sign l${level}`}),
      el("a", {class: "name", href: pathOf(it)}, it.id),
      el(
        "span",
        {class: "soft"},
        [age ? `lost ${age} ago` : shown === "passing" ? "" : shown, it[other]]
          .filter(Boolean)
          .join(", "),
      ),
      el("p", {class: "why"}, el("span", {class: "mono"}, endpoint(it)), " ", ...tags(it)),
    );
  });
  if (!rows.length) return [];
  return [
    el(
      "h3",
      {},
      [
        items.length || !gone.length ? plural(items.length, "instance") : "",
        gone.length ? `${gone.length} lost` : "",
      ]
        .filter(Boolean)
        .join(", "),
    ),
    el("ul", {class: "list"}, ...rows),
    sorted.length > 300 && el("p", {class: "soft"}, `and ${sorted.length - 300} more`),
  ];
}

function serviceDetail(name) {
  const service = view.services.get(name);
  if (!service) return [name, state(0, "No instance now.")];
  const {verdict} = service,
    at = moment ?? now();
  const words = [
    "All instances are usable",
    "All instances are usable, with remarks",
    "Some instances failed",
    "No instance is usable",
  ];
  const events = log
    .filter(it => it.t <= at && (it.instance ?? it.before).service === name)
    .slice(-30)
    .reverse();
  return [
    name,
    state(
      verdict.level,
      verdict.level <= 1 && verdict.usable < verdict.expected
        ? `${verdict.usable} of ${verdict.expected} instances are usable`
        : words[verdict.level],
    ),
    ...because(verdict, at)
      .filter(() => verdict.level)
      .map(parts => el("p", {class: "soft"}, ...parts)),
    ...instanceRows([...service.items.values()], service.lost.values(), "node"),
    ...story(events, true),
  ];
}

function instanceDetail(service, id, node) {
  const key = `${id}@${node}`,
    name = `${service}/${key}`,
    held = view.services.get(service),
    at = moment ?? now();
  const it = held?.items.get(key),
    own = log.filter(event => event.t <= at && nameOf(event.instance ?? event.before) === name);
  const told = stories.get(name)?.events.filter(event => event.t <= at) ?? [];
  const events = (told.length > own.length ? told : own).slice(-50).reverse(),
    last = events[0];
  const about = it ?? last?.before ?? last?.instance;
  if (!about) return [id, state(2, "There is no such instance, and none is on record.")];
  const shown = it ? view.state(it) : "gone",
    trouble = it && shown !== "passing" ? problem(it, shown) : null;
  const checks = (moment === null && it && stories.get(name)?.checks) || about.checks;
  return [
    id,
    it
      ? state(
          shown === "critical" ? 3 : 0,
          `${upper(STATE_TEXT[shown] ?? shown)}${trouble ? ` for ${span(at - trouble.since)}` : ""}${trouble?.why ? `: ${trouble.why}` : ""}`,
        )
      : state(last && failed(last) ? 3 : 0, `Gone for ${span(at - last.t)}: ${phrase(last)}`),
    facts([
      ["Address", el("span", {class: "mono"}, endpoint(about))],
      ["Service", el("a", {href: path("service", service)}, el("u", {}, service))],
      ["Node", el("a", {href: path("node", node)}, el("u", {}, node))],
      ["Owner", actor(about.owner)],
      ["Program", about.owner?.exe],
      [
        "Lifetime",
        {
          process: `until process ${about.lifetime.pid} ends`,
          lease: `lease of ${fine(about.lifetime.ttl_ms ?? 0)}`,
          static: "until it is deregistered",
        }[about.lifetime.kind],
      ],
      ["Tags", about.tags.length && tags(about)],
      [
        "Meta",
        Object.entries(about.meta)
          .map(pair => pair.join("="))
          .join("\n"),
      ],
      ["Registered", when(Date.parse(about.registered_at))],
    ]),
    ...(checks.length
      ? [el("h3", {}, "Health checks"), el("ul", {class: "story"}, ...checks.map(checkLine))]
      : []),
    ...story(events),
  ];
}

const checkLine = it =>
  el(
    "li",
    {},
    el("span", {class: it.state === "critical" ? "bad" : "soft"}, it.state),
    el(
      "div",
      {class: "what"},
      checkName(it),
      el(
        "p",
        {class: "by"},
        [`every ${fine(it.interval_ms)}`, it.failures > 1 && `failed ${it.failures} times in a row`]
          .filter(Boolean)
          .join(", "),
      ),
      it.output
        ? el("p", {class: "by mono"}, it.output)
        : it.reason &&
            el("p", {class: "by"}, [it.reason, it.reason_detail].filter(Boolean).join(": ")),
    ),
  );

const PORTS = {
  open: "it answers",
  refused: "refused: the host is up, the agent is not",
  mute: "it accepts connections, but does not answer",
  silent: "no answer",
};
function nodeDetail(name) {
  const member = view.nodes.get(name),
    found = evidence.get(name),
    it = moment === null ? found?.evidence : null;
  if (!member && !found) return [name, state(2, "There is no such node in this cluster.")];
  const services = [...view.services.values()];
  const items = services.flatMap(service =>
    [...service.items.values()].filter(each => each.node === name),
  );
  const lost = services.flatMap(service =>
    [...service.lost.values()].filter(event => event.before.node === name),
  );
  const shown = member?.state ?? found.state,
    at = moment ?? now(),
    ago = ms => (ms === null || ms === undefined ? null : `${fine(ms)} ago`);
  const last = nodeLog.findLast(each => each.node === name && each.t <= at && each.after === shown);
  const turns = nodeLog
    .filter(each => each.node === name && each.t <= at)
    .reverse()
    .slice(0, 30);
  return [
    name,
    state(
      NODE_LEVEL[shown] ?? 1,
      `${upper(shown)}${last ? ` for ${span(at - last.t)}` : ""}${last?.reason ? `: ${last.reason}` : ""}`,
    ),
    facts([
      ["Address", member && el("span", {class: "mono"}, member.address)],
      [
        "Labels",
        member &&
          Object.entries(member.labels)
            .map(pair => pair.join("="))
            .join("\n"),
      ],
      ["Version", member?.version],
    ]),
    ...(it
      ? [
          el("h3", {}, "Evidence"),
          facts([
            ["Last heard", it.spoke_ms === null ? "never" : ago(it.spoke_ms)],
            ["Last answer", ago(it.answered_ms)],
            ["Seen by", it.told_by && `${it.told_by}, ${ago(it.told_ms)}`],
            [
              "Asked",
              it.witnesses
                .map(each => `${each.node}: last contact ${ago(each.heard_ms) ?? "unknown"}`)
                .join("\n"),
            ],
            ["Port", it.port && `${PORTS[it.port] ?? it.port}, tried ${ago(it.dialled_ms)}`],
            ["Refused", it.refused_by && `to ${it.refused_by}, ${ago(it.refused_ms)}`],
            ["Farewell", it.farewell && "the agent announced that it stops"],
            [
              "Others",
              it.silent &&
                `${it.silent} of ${it.present} nodes are silent: this agent may be cut off`,
            ],
          ]),
        ]
      : []),
    ...(turns.length > 1 || turns[0]?.reason
      ? [
          el("h3", {}, "States"),
          el(
            "ul",
            {class: "story"},
            ...turns.map(each =>
              el(
                "li",
                {},
                el("time", {datetime: new Date(each.t).toISOString()}, stamp(each.t)),
                el(
                  "div",
                  {class: "what"},
                  `${each.before ?? "new"} → ${each.after}`,
                  each.reason && el("p", {class: "by"}, each.reason),
                ),
              ),
            ),
          ),
        ]
      : []),
    ...instanceRows(items, lost, "service"),
  ];
}
