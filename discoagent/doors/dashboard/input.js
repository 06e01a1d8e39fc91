/* -- keyboard, pointer ------------------------------------------------------------------------ */

const LISTS = ["services", "nodes", "events"];
const linkOf = row => row?.querySelector("a.name, a.what");

function move(key, from) {
  const row = from.closest(".row"),
    section = from.closest("section"),
    cells = [...row.querySelectorAll("a")];
  if (key === "ArrowDown" || key === "ArrowUp") {
    return (
      linkOf(key === "ArrowDown" ? row.nextElementSibling : row.previousElementSibling) ??
      (key === "ArrowUp" ? $("filter") : null)
    );
  }
  const step = key === "ArrowRight" ? 1 : -1,
    next = cells[cells.indexOf(from) + step];
  return next ?? linkOf($(LISTS[LISTS.indexOf(section.id) + step])?.querySelector(".row"));
}

addEventListener("keydown", event => {
  const {key, target} = event,
    typing = target.matches("input:not([type=range])");
  if (event.ctrlKey || event.metaKey || event.altKey || !ready) return;
  if (key === "/" && !typing) {
    $("filter").focus();
    $("filter").select();
  } else if (key === "Escape") {
    if (!$("tip").hidden) $("tip").hidden = true;
    if (opened) close();
    else if ($("filter").value) {
      $("filter").value = "";
      search();
    } else if (moment !== null) travel(null);
    else target.blur();
  } else if (target === $("filter") && (key === "ArrowDown" || key === "Enter")) {
    const first = linkOf(document.querySelector("#services .row, #nodes .row"));
    if (key === "Enter") first?.click();
    else first?.focus();
  } else if (key.startsWith("Arrow") && !target.matches("input")) {
    const to = target.closest("main .row")
      ? move(key, target)
      : opened
        ? null
        : linkOf($("services").querySelector(".row"));
    if (!to) return;
    to.focus();
  } else return;
  event.preventDefault();
});

addEventListener("focusin", ({target}) => {
  const section = target.closest("main > section");
  if (!section || !target.matches("a")) return;
  for (const other of section.querySelectorAll("a[tabindex='0']")) other.tabIndex = -1;
  target.tabIndex = 0;
});

/** Show what a cell stands for; it is read once the pointer or the focus is on it. */
function tip({target}) {
  const cell = target.closest?.(".cell"),
    box = $("tip");
  box.hidden = !cell?.each;
  if (box.hidden) return;
  const {it, state, event} = cell.each,
    at = moment ?? now(),
    since = event?.t ?? problem(it, state).since;
  const why = event ? lossText(event) : state === "passing" ? "" : problem(it, state).why;
  box.replaceChildren(
    el("b", {}, `${it.id} on ${it.node}`),
    el(
      "div",
      {class: state === "critical" || event ? "bad" : ""},
      `${event ? `Lost ${span(at - since)} ago` : `${upper(STATE_TEXT[state] ?? state)} for ${span(at - since)}`}${why ? `: ${why}` : ""}`,
    ),
    el("div", {class: "mono"}, endpoint(it)),
    el("div", {class: "soft"}, actor(it.owner)),
  );
  const place = cell.getBoundingClientRect(),
    width = box.offsetWidth,
    height = box.offsetHeight;
  const x = Math.min(Math.max(8, place.left - 12), innerWidth - width - 8),
    y = place.bottom + height + 16 > innerHeight ? place.top - height - 8 : place.bottom + 8;
  box.style.transform = `translate(${x}px, ${y}px)`;
}
for (const name of ["pointerover", "focusin"]) addEventListener(name, tip);
addEventListener(
  "scroll",
  () => {
    $("tip").hidden = true;
  },
  {capture: true, passive: true},
);

function search() {
  words = $("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
  render();
}
$("filter").addEventListener("input", search);
$("at").addEventListener("input", ({target}) =>
  travel(Number(target.value) >= 600 ? null : now() - (600 - target.value) * 1000),
);
addEventListener("hashchange", route);
addEventListener("popstate", route);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => {
  drawn = -Infinity;
  changed();
});
narrow.addEventListener("change", changed);

const ICONS = ["1c8577", "b26a00", "c22f16", "c22f16"];
function icon(level) {
  const colour = `%23${ICONS[level]}`,
    link = document.querySelector("link[rel=icon]");
  const image = `data:image/svg+xml,<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 22 22"><path d="M11 5 5 16h12z" fill="none" stroke="${colour}" stroke-width="2.4"/><g fill="${colour}"><circle cx="11" cy="5" r="4"/><circle cx="5" cy="16.5" r="4"/><circle cx="17" cy="16.5" r="4"/></g></svg>`;
  if (link.getAttribute("href") !== image) link.href = image;
}
