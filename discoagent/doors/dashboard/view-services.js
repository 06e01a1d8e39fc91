/* The list of services, with a cell for each instance. */

const CELLS_MAX = 500; // of one service
const LABELS_MAX = 12; // cells of one service that have their names beside them
const LABELLED_CLUSTER_MAX = 100; // instances of a cluster whose cells have names
const NO_SERVICES = [
  "There is no instance of any service in this cluster. This registers one for as long as its command runs:",
  "discoctl run site --port 8080 -- python3 -m http.server 8080",
];

let shownServices = []; // in the order of their rows

function renderServices(services, at) {
  const section = $("services");
  shownServices = filterServices(services, words).sort(
    ({verdict: a}, {verdict: b}) => b.level - a.level || !b.usable - !a.usable,
  );
  renderCount(section, shownServices.length, services.length);
  // Each row is a grid of its own, so that rows out of sight cost no layout. This aligns them.
  const longest = shownServices.reduce((most, it) => Math.max(most, it.name.length), 0);
  section.style.setProperty("--longest-name", `${longest + 1}ch`);

  const hasRoom = sum(services, it => it.verdict.total) <= LABELLED_CLUSTER_MAX;
  const update = (row, {name, verdict}) => {
    if (row.verdict === verdict && row.words === words && row.hasRoom === hasRoom) return;
    Object.assign(row, {verdict, words, hasRoom});
    updateServiceRow(row, name, at);
  };
  const empty = services.length
    ? ["No service, instance or node fits the filter."]
    : view.isPast
      ? []
      : NO_SERVICES;
  renderList(section, shownServices, {keyOf: it => it.name, make: serviceRow, update}, empty);
}

const serviceRow = ({name}) =>
  el(
    "li",
    {},
    el("span"),
    rowLink("service", name),
    el("span", {class: "count"}),
    el("div"),
    el("p", {class: "why"}),
  );

function updateServiceRow(row, name, at) {
  const {verdict, hasRoom} = row;
  const {level, usable, cells} = verdict;
  const [sign, link, count, cellList, why] = row.children;
  setClass(row, `row ${LEVEL_CLASS[level]}`);
  setClass(sign, signClass(level));
  setText(count, usable === cells.length ? `${usable}` : `${usable}/${cells.length}`);
  count.title = `${usable} usable of ${cells.length}`;
  link.setAttribute("aria-label", `${name}, ${usable} of ${cells.length} usable`);
  renderCells(cellList, cells, hasRoom && cells.length <= LABELS_MAX);

  const parts = because(verdict, at).flatMap(([who, text], i) => [
    i > 0 && "; ",
    el("b", {}, who),
    text,
  ]);
  const line = el("p", {class: "why"}, ...parts);
  line.hidden = !parts.length;
  adjust(why, line);
}

function renderCells(parent, all, isLabelled) {
  const [byNode, byId] = [byName(cell => cell.it.node), byName(cell => cell.it.id)];
  const rest = all.length - CELLS_MAX;
  const rank = cell => !cellFits(cell, words) * 2 + (cell.state === "passing");
  const cells = rest > 0 ? all.toSorted((a, b) => rank(a) - rank(b)).slice(0, CELLS_MAX) : [...all];
  cells.sort((a, b) => byNode(a, b) || byId(a, b));
  setClass(parent, isLabelled ? "cells few" : cells.length > 60 ? "cells many" : "cells");
  sync(parent, rest > 0 ? [...cells, null] : cells, {
    keyOf: cell => cell && idOf(cell.it),
    make: cell =>
      cell ? el("a", {tabindex: "-1", href: pathOf(cell.it)}) : el("span", {class: "rest"}),
    update: (element, cell) =>
      cell
        ? updateCell(element, cell, isLabelled)
        : setText(element, `and ${plural(rest, "more", "more")}`),
  });
}

function updateCell(element, cell, isLabelled) {
  const {it, state} = cell;
  const look = `cell ${state}${cellFits(cell, words) ? "" : " dim"}`;
  const label = isLabelled ? `${it.node}${it.port === null ? "" : `:${it.port}`}` : "";
  element.cell = cell; // for the tip
  if (element.look === look && element.label === label) return;
  Object.assign(element, {look, label, className: look});
  element.setAttribute("aria-label", `${label || it.node} ${it.id}: ${state}`);
  setText(element, label);
}
