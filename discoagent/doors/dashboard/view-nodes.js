/* The list of nodes. */

let shownNodes = []; // in the order of their rows

function renderNodes(services, at) {
  const counts = new Map();
  for (const service of services) {
    for (const {node} of service.items.values()) counts.set(node, (counts.get(node) ?? 0) + 1);
  }
  const rank = it =>
    it.state === "left"
      ? -1
      : it.level === NEUTRAL
        ? it.state === "unknown" && !it.maint
          ? 0
          : 0.5
        : it.level;
  const byNode = byName(it => it.node);
  shownNodes = filterNodes(view, services, words)
    .map(it => ({...it, ...nodeVerdict(view, it, at)}))
    .sort((a, b) => rank(b) - rank(a) || byNode(a, b));
  const left = [...view.nodes.values()].filter(it => it.state === "left").length;
  renderCount($("nodes"), shownNodes.length, view.nodes.size, [left, "left"]);

  const update = (row, {node, level, text}) => {
    const [sign, , count, why] = row.children;
    setClass(sign, signClass(level));
    setText(count, `${counts.get(node) ?? 0}`);
    setHidden(why, !text);
    setText(why, text);
  };
  const empty = view.nodes.size ? ["No node fits the filter."] : [];
  renderList($("nodes"), shownNodes, {keyOf: it => it.node, make: nodeRow, update}, empty);
}

const nodeRow = ({node}) =>
  el(
    "li",
    {class: "row"},
    el("span"),
    rowLink("node", node),
    el("span", {class: "count"}),
    el("p", {class: "why"}),
  );
