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
  const stopped = services.filter(it => it.verdict.isStopped).length;
  renderCount(section, shownServices.length, services.length, [stopped, "stopped"]);
  // Each row is a grid of its own, so that rows out of sight cost no layout. This aligns them.
  const longest = shownServices.reduce((most, it) => Math.max(most, it.name.length), 0);
  section.style.setProperty("--longest-name", `${longest + 1}ch`);

  const hasRoom = sum(services, it => it.verdict.total) <= LABELLED_CLUSTER_MAX;
  const update = (row, {name, verdict}) => {
    if (row.verdict !== verdict || row.words !== words || row.hasRoom !== hasRoom) {
      Object.assign(row, {verdict, words, hasRoom});
      updateServiceRow(row, name);
    }
    updateRemarks(row.lastChild, [...because(verdict, at), ...displayNameRemark(verdict)]);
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

function updateServiceRow(row, name) {
  const {verdict, hasRoom} = row;
  const {level, usable, cells, isStopped} = verdict;
  const total = isStopped ? 0 : cells.length;
  const [sign, link, count, cellList] = row.children;
  setClass(row, `row ${LEVEL_CLASS[level]}`);
  setClass(sign, signClass(level));
  setText(count, usable === total ? `${usable}` : `${usable}/${total}`);
  count.title = `${usable} usable of ${total}`;
  link.setAttribute("aria-label", `${name}, ${usable} of ${total} usable`);
  renderCells(cellList, cells, hasRoom && cells.length <= LABELS_MAX);
}

function updateRemarks(line, remarks) {
  setHidden(line, !remarks.length);
  if (!remarks.length && !line.firstChild) return;
  const parts = remarks.flatMap(([who, text], i) => [i > 0 && "; ", el("b", {}, who), text]);
  const model = line.cloneNode();
  model.append(...parts.filter(Boolean));
  adjust(line, model);
}

function renderCells(parent, all, isLabelled) {
  const count = Math.min(all.length, CELLS_MAX);
  setClass(parent, isLabelled ? "cells few" : count > 60 ? "cells many" : "cells");
  const rank = cell => !cellFits(cell, words) * 2 + (cell.state === "passing");
  const cells =
    count < all.length ? all.toSorted((a, b) => rank(a) - rank(b)).slice(0, count) : all;

  // Most changes add and remove no instance, so they need no new order.
  const isSame = ({it}, i) => {
    const former = parent.elements[i].cell.it;
    return it.id === former.id && it.node === former.node;
  };
  if (parent.total !== all.length || !cells.every(isSame)) arrangeCells(parent, cells, all.length);
  cells.forEach((cell, i) => updateCell(parent.elements[i], cell, isLabelled));
}

/** Give each cell an element, by node and id. `parent.elements` has them in the order of `cells`. */
function arrangeCells(parent, cells, total) {
  const entries = cells.map(({it}, index) => ({it, index, node: order(it.node), id: order(it.id)}));
  entries.sort((a, b) => compare(a.node, b.node) || compare(a.id, b.id));
  const rest = total - cells.length;
  Object.assign(parent, {total, elements: new Array(cells.length)});
  sync(parent, rest ? [...entries, null] : entries, {
    keyOf: entry => entry && idOf(entry.it),
    make: entry =>
      entry ? el("a", {tabindex: "-1", href: pathOf(entry.it)}) : el("span", {class: "rest"}),
    update: (element, entry) => {
      if (entry) parent.elements[entry.index] = element;
      else setText(element, `and ${plural(rest, "more", "more")}`);
    },
  });
}

function updateCell(element, cell, isLabelled) {
  const {it, state} = cell;
  const isPaused = it.paused && PLANNED.has(state);
  const look = `cell ${state}${isPaused ? " paused" : ""}${cellFits(cell, words) ? "" : " dim"}`;
  const label = isLabelled ? `${it.node}${it.port === null ? "" : `:${it.port}`}` : "";
  element.cell = cell; // for the tip
  if (element.look === look && element.label === label) return;
  if (label || element.label) element.textContent = label;
  element.className = element.look = look;
  element.label = label;
  const word = isPaused ? "paused" : state;
  element.setAttribute("aria-label", `${label || it.node} ${it.id}: ${word}`);
}
