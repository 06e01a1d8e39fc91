/* The keyboard, the filter's field and the lists' buttons. */

const LISTS = ["rules", "services", "nodes", "events"];
const linkOf = row => row?.querySelector("a.name, a.what");

/** The element to which an arrow key moves the focus from a link in a row. */
function neighbour(key, from) {
  const row = from.closest(".row");
  if (key === "ArrowDown") return linkOf(row.nextElementSibling);
  if (key === "ArrowUp") return linkOf(row.previousElementSibling) ?? $("filter");
  const step = key === "ArrowRight" ? 1 : -1;
  const links = [...row.querySelectorAll("a")];
  const section = $(LISTS[LISTS.indexOf(from.closest("section")?.id) + step]);
  return links[links.indexOf(from) + step] ?? linkOf(section?.querySelector(".row"));
}

function search() {
  words = $("filter").value.toLowerCase().split(/\s+/).filter(Boolean);
  render();
}

/** Each Escape undoes one choice. */
function goBack(target) {
  hideTip();
  if (opened) closeDetail();
  else if ($("filter").value) {
    $("filter").value = "";
    search();
  } else if (moment !== null) travel(null);
  else target.blur();
}

/** Return whether the key had a meaning. */
function onKey({key, target}) {
  if (key === "/" && !target.matches("input:not([type=range])")) {
    $("filter").focus();
    $("filter").select();
  } else if (key === "Escape") {
    goBack(target);
  } else if (target === $("filter") && key === "Enter") {
    const best = bestMatch(shownServices, shownNodes, words);
    if (best) location.hash = path(...best);
  } else if (target === $("filter") && key === "ArrowDown") {
    linkOf(document.querySelector("#services .row, #nodes .row"))?.focus();
  } else if (key.startsWith("Arrow") && !target.matches("input")) {
    const next = target.closest("main .row")
      ? neighbour(key, target)
      : !opened && linkOf($("services").querySelector(".row"));
    if (!next) return false;
    next.focus();
  } else return false;
  return true;
}

addEventListener("keydown", event => {
  if (!isShown || event.ctrlKey || event.metaKey || event.altKey) return;
  if (onKey(event)) event.preventDefault();
});

// Tab returns to the link of a list that had the focus last.
addEventListener("focusin", ({target}) => {
  const section = target.closest("main > section");
  if (!section || !target.matches("a")) return;
  for (const other of section.querySelectorAll("a[tabindex='0']")) other.tabIndex = -1;
  target.tabIndex = 0;
});

for (const section of LISTS.map($)) {
  section.querySelector(".more").addEventListener("click", () => {
    section.showsAll = true;
    render();
  });
}
$("filter").addEventListener("input", search);
addEventListener("hashchange", route);
addEventListener("popstate", route);
narrow.addEventListener("change", render);
