function renderNodes(at) {
  const counts = new Map(),
    fitting = new Set();
  for (const service of view.services.values())
    for (const it of service.items.values()) {
      counts.set(it.node, (counts.get(it.node) ?? 0) + 1);
      if (words.length && fits(it, view.state(it))) fitting.add(it.node);
    }
  const nodes = [...view.nodes.values()],
    own = word => it =>
      it.node.toLowerCase().includes(word) ||
      it.state.startsWith(word) ||
      Object.entries(it.labels ?? {}).some(pair => pair.join("=").toLowerCase().includes(word));
  const shown = nodes.filter(
    it => !words.length || fitting.has(it.node) || words.every(word => own(word)(it)),
  );
  const rank = it => (it.state === "left" ? -1 : (NODE_LEVEL[it.state] ?? 1)),
    name = byName(it => it.node);
  shown.sort((a, b) => rank(b) - rank(a) || name(a, b));
  set(
    $("h-nodes").children[0],
    words.length ? `${shown.length} of ${nodes.length}` : `${nodes.length}`,
  );
  list(
    $("nodes"),
    shown,
    it => it.node,
    nodeRow,
    (row, it) => {
      const level = NODE_LEVEL[it.state] ?? 1,
        [sign, , count, why] = row.children;
      look(sign, `sign l${level}`);
      set(count, `${counts.get(it.node) ?? 0}`);
      const last = level
        ? nodeLog.findLast(each => each.node === it.node && each.t <= at && each.after === it.state)
        : null;
      const heard =
        it.heard_ms === null || it.heard_ms < 2500 || level > 1
          ? ""
          : `heard ${span(it.heard_ms)} ago`;
      const told =
        it.state === "alive"
          ? ""
          : `${it.state}${last ? ` for ${span(at - last.t)}${last.reason ? `: ${last.reason}` : ""}` : ""}`;
      const text = [told, heard].filter(Boolean).join(", ");
      hide(why, !text);
      set(why, text);
    },
    ["No node fits the filter."],
  );
}

const nodeRow = it =>
  el(
    "li",
    {class: "row"},
    el("span", {class: "sign"}),
    el("a", {class: "name", href: path("node", it.node)}, it.node),
    el("span", {class: "count"}),
    el("p", {class: "why"}),
  );
