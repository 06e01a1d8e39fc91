/* The tip that says what a cell stands for, when the pointer or the focus is on it. */

function showTip({target}) {
  const tip = $("tip");
  const {cell} = target;
  tip.hidden = !cell;
  if (!cell) return;
  const {it} = cell;
  // The cell may be older than the view, whose nodes explain its state.
  const current = cell.event ? cell : {it, state: view.stateOf(it)};
  const text = upper(remarkText(remarkOn(view, current), shownTime()));
  tip.replaceChildren(
    el("b", {}, `${it.id} on ${it.node}`),
    el("div", {class: cellLevel(current) === DOWN ? "bad" : ""}, text),
    el("div", {class: "mono"}, endpoint(it)),
    el("div", {class: "soft"}, actor(it.owner)),
  );
  const {left, top, bottom} = target.getBoundingClientRect();
  const {offsetWidth: width, offsetHeight: height} = tip;
  const x = Math.min(Math.max(8, left - 12), innerWidth - width - 8);
  const y = bottom + height + 16 > innerHeight ? top - height - 8 : bottom + 8;
  tip.style.transform = `translate(${x}px, ${y}px)`;
}

function hideTip() {
  $("tip").hidden = true;
}

addEventListener("pointerover", showTip);
addEventListener("focusin", showTip);
addEventListener("scroll", hideTip, {capture: true, passive: true});
