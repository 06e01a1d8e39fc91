function renderFeed(at) {
  const shown = [];
  for (let i = feed.length - 1; i >= 0; i--) {
    const it = feed[i];
    if (
      it.t <= at &&
      (!words.length || it.events.some(event => fits(event.instance ?? event.before)))
    )
      shown.push(it);
  }
  const told = feed
    .filter(it => it.ofNode)
    .map(it => ({t: it.t, node: (it.events[0].instance ?? it.events[0].before).node}));
  const changes = nodeLog.filter(
    it =>
      it.before &&
      it.t <= at &&
      words.every(word => it.node.toLowerCase().includes(word)) &&
      !told.some(each => each.node === it.node && Math.abs(each.t - it.t) < 5000),
  );
  const lines = folded([...shown, ...changes].sort((a, b) => b.t - a.t)).slice(0, FEED_MAX);
  list(
    $("events"),
    lines,
    it =>
      it.fold
        ? `fold ${it.fold.at(-1).t}`
        : it.key
          ? `${it.key} ${it.t}`
          : `${it.node} ${it.t} ${it.after}`,
    () => el("li", {class: "row"}),
    (row, it) => {
      const size = it.events?.length ?? it.fold?.length ?? -1;
      if (row.size === size) return;
      row.size = size;
      row.replaceChildren(
        el(
          "time",
          {datetime: new Date(it.t).toISOString(), title: new Date(it.t).toLocaleString()},
          stamp(it.t),
        ),
        ...line(it),
      );
    },
    [
      words.length
        ? "Nothing that fits the filter."
        : "Nothing has happened since the agent started its record.",
    ],
  );
}

/** Fold what is routine, so that failures stay in sight however much a cluster changes. */
let unfolded = false;
function folded(lines) {
  if (unfolded) return lines;
  const routine = it => (it.events ? !worse(it.events[0]) && !it.ofNode : it.after === "alive");
  const found = [];
  for (let i = 0; i < lines.length;) {
    let end = i;
    while (end < lines.length && routine(lines[end])) end++;
    const most = i ? 1 : 3;
    if (end - i > most + 1) {
      found.push(...lines.slice(i, i + most), {
        fold: lines.slice(i + most, end),
        t: lines[i + most].t,
      });
    } else found.push(...lines.slice(i, end));
    if (end < lines.length) found.push(lines[end]);
    i = end + 1;
  }
  return found;
}

/** A line of the feed: what happened to what, and by whom. */
function line(it) {
  if (it.fold) {
    const events = it.fold.flatMap(each => each.events ?? []),
      names = new Set(events.map(each => (each.instance ?? each.before).service));
    const more = el(
      "button",
      {class: "fold"},
      `${plural(events.length, "more change")} of ${names.size === 1 ? [...names][0] : plural(names.size, "service")}`,
    );
    more.onclick = () => {
      unfolded = true;
      render();
    };
    return [more];
  }
  if (!it.events) {
    return [
      el(
        "div",
        {},
        el(
          "a",
          {class: "what", href: path("node", it.node)},
          el("b", {}, it.node),
          el("span", {class: it.after === "down" ? "bad" : ""}, ` ${it.before} → ${it.after}`),
        ),
        el("p", {class: "by"}, it.reason),
      ),
    ];
  }
  const [event] = it.events,
    about = event.instance ?? event.before,
    n = it.events.length;
  const bad = worse(event) ? "bad" : "",
    owner = actor(event.actor ?? (event.cause?.startsWith("exit") ? about.owner : null));
  if (it.ofNode) {
    const text = {
      "node-down": " is down",
      "node-left": " left",
      "node-forgotten": " was forgotten",
      "node-returned": " is back",
    }[event.cause];
    const nodeText = `${plural(n, "instance")} ${event.kind === "added" ? "back" : "hidden"}`;
    return [
      el(
        "div",
        {},
        el(
          "a",
          {class: "what", href: path("node", about.node)},
          el("b", {}, about.node),
          el("span", {class: bad}, text),
        ),
        el("p", {class: "by"}, nodeText),
      ),
    ];
  }
  const one = n === 1,
    first = phrase(event);
  const text =
    event.kind === "updated" &&
    event.cause !== "check" &&
    it.events.some(each => phrase(each) !== first)
      ? "updated"
      : first;
  const nodes = new Set(it.events.map(each => (each.instance ?? each.before).node));
  const where = `${about.service} on ${nodes.size === 1 ? about.node : plural(nodes.size, "node")}`;
  return [
    el(
      "div",
      {},
      el(
        "a",
        {class: "what", href: one ? pathOf(about) : path("service", about.service)},
        el("b", {}, one ? about.id : `${n} instances`),
        el("span", {class: bad}, ` ${text}`),
      ),
      el("p", {class: "by"}, [where, one && owner].filter(Boolean).join(" · ")),
    ),
  ];
}

/** Render a list with at most so many rows as are useful at once, and a button for the rest. */
function list(section, items, keyOf, make, update, empty) {
  const ul = section.querySelector("ul"),
    most = section.whole ? Infinity : narrow.matches ? 8 : 400;
  sync(ul, items.slice(0, most), keyOf, make, update);
  let note = section.querySelector(".empty"),
    more = section.querySelector(".more");
  if (!items.length && !note) section.append((note = el("p", {class: "empty"})));
  if (items.length) note?.remove();
  else if (note.said !== empty[0]) {
    note.said = empty[0];
    note.replaceChildren(empty[0], empty[1] ? el("code", {tabindex: "0"}, empty[1]) : "");
  }
  if (items.length > most) {
    if (!more) {
      section.append((more = el("button", {class: "more"})));
      more.onclick = () => {
        section.whole = true;
        more.remove();
        render();
      };
    }
    set(more, `Show all ${items.length.toLocaleString("en")}`);
  } else more?.remove();
  const links = ul.querySelectorAll(":scope > .row > a, :scope > .row > div > a.what");
  if (links.length && !ul.querySelector("a[tabindex='0']")) links[0].tabIndex = 0;
  for (const link of links) if (!link.hasAttribute("tabindex")) link.tabIndex = -1;
}
