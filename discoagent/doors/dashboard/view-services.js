const EMPTY =
  "There is no instance of any service in this cluster. This registers one for as long as its command runs:";
function renderServices(services, at) {
  const shown = [];
  for (const service of services) {
    service.fitting = words.length
      ? [...service.items.values()].filter(it => fits(it, view.state(it))).length
      : service.items.size;
    if (service.fitting || !words.length || fits({service: service.name, id: "", node: ""}))
      shown.push(service);
  }
  shown.sort((a, b) => b.verdict.level - a.verdict.level);
  set(
    $("h-services").children[0],
    words.length ? `${shown.length} of ${services.length}` : `${services.length}`,
  );
  // Each row is a grid of its own, so that rows out of sight cost no layout. This aligns their columns.
  $("services").style.setProperty(
    "--longest-name",
    `${shown.reduce((most, it) => Math.max(most, it.name.length), 0) + 1}ch`,
  );
  list(
    $("services"),
    shown,
    it => it.name,
    serviceRow,
    (row, it) => {
      if (it.drawn === row) return;
      it.drawn = row;
      const {verdict} = it,
        [sign, link, count, cells, why] = row.children;
      look(row, `row l${verdict.level}`);
      look(sign, `sign l${verdict.level}`);
      set(
        count,
        verdict.usable === verdict.expected
          ? `${verdict.total}`
          : `${verdict.usable}/${verdict.expected}`,
      );
      count.title = `${verdict.usable} usable of ${verdict.expected}`;
      link.setAttribute(
        "aria-label",
        `${it.name}, ${verdict.usable} of ${verdict.expected} usable`,
      );
      renderCells(cells, it);
      const parts = verdict.level ? because(verdict, at) : [];
      hide(why, !parts.length);
      why.replaceChildren(
        ...parts.flatMap(([who, text], i) => [i ? "; " : "", el("b", {}, who), text]),
      );
    },
    services.length
      ? ["No service, instance or node fits the filter."]
      : [EMPTY, "discoctl run site --port 8080 -- python3 -m http.server 8080"],
  );
}

const serviceRow = it =>
  el(
    "li",
    {class: "row"},
    el("span", {class: "sign"}),
    el("a", {class: "name", href: path("service", it.name)}, it.name),
    el("span", {class: "count"}),
    el("div", {class: "cells"}),
    el("p", {class: "why"}),
  );

function renderCells(parent, service) {
  let items = [...service.items.values()].map(it => ({it, state: view.state(it)}));
  for (const event of service.lost.values()) items.push({it: event.before, state: "lost", event});
  const node = byName(each => each.it.node),
    id = byName(each => each.it.id);
  if (items.length > CELLS_MAX)
    items.sort((a, b) => (a.state === "passing") - (b.state === "passing"));
  const rest = items.length - CELLS_MAX;
  items = items.slice(0, CELLS_MAX).sort((a, b) => node(a, b) || id(a, b));
  const few = roomy && items.length <= 12;
  look(parent, few ? "cells few" : items.length > 60 ? "cells many" : "cells");
  if (rest > 0) items.push({rest});
  sync(
    parent,
    items,
    each => (each.rest ? "" : idOf(each.it)),
    each =>
      each.rest
        ? el("span", {class: "rest"})
        : el("a", {class: "cell", tabindex: "-1", href: pathOf(each.it)}),
    (cell, each) => {
      if (each.rest) {
        set(cell, `and ${plural(each.rest, "more", "more")}`);
        return;
      }
      const names = `cell ${each.state}${fits(each.it, each.state) ? "" : " dim"}`;
      const label = few ? `${each.it.node}${each.it.port === null ? "" : `:${each.it.port}`}` : "";
      if (cell.className !== names || cell.label !== label) {
        cell.className = names;
        cell.setAttribute("aria-label", `${label || each.it.node} ${each.it.id}: ${each.state}`);
        if (label !== (cell.label ?? "")) cell.textContent = label;
        cell.label = label;
      }
      cell.each = each;
    },
  );
}
