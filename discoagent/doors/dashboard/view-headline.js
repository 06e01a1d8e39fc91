/* The headline with its figures, and the title and icon of the tab. */

const ICON_COLOURS = ["1c8577", "b26a00", "c22f16", "c22f16"]; // by level

function renderHeadline(services, at) {
  const isOld = !saved && currency() !== "live";
  const shown = headline(view, services, at);
  const isMarked = isLastKnown();
  setText($("headline"), isMarked ? `Last known: ${shown.text}` : shown.text);
  const look =
    shown.level >= IMPAIRED
      ? "bad"
      : isMarked || shown.level === NEUTRAL
        ? "soft"
        : shown.alarms
          ? "warn"
          : "";
  setClass($("headline"), look);
  setText($("deck"), shown.deck);
  sync($("figures"), shown.figures, {
    keyOf: it => it.label,
    make: it => el("div", {}, el("dt", {}, it.label), el("dd")),
    update: (figure, it) => {
      setText(figure.lastChild, it.value);
      setClass(figure, it.isLoud ? "loud" : "");
    },
  });
  renderTab(view.isPast ? headline(present, survey(present, now()), now()) : shown, isOld);
}

/** The tab always speaks of the present. */
function renderTab({level, alarms}, isOld) {
  const mark = isOld ? "(?) " : alarms ? `(${alarms}) ` : "";
  const title = `${mark}${present.status.cluster ?? ""} · discoagent`;
  if (document.title !== title) document.title = title;

  const colour = `%23${ICON_COLOURS[isOld ? Math.max(NOTABLE, level) : level]}`;
  const image =
    `data:image/svg+xml,<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 22 22">` +
    `<path d="M11 5 5 16h12z" fill="none" stroke="${colour}" stroke-width="2.4"/>` +
    `<g fill="${colour}"><circle cx="11" cy="5" r="4"/><circle cx="5" cy="16.5" r="4"/>` +
    `<circle cx="17" cy="16.5" r="4"/></g></svg>`;
  const icon = document.querySelector("link[rel=icon]");
  if (icon.getAttribute("href") !== image) icon.href = image;
}
