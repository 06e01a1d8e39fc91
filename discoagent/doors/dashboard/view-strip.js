/* The chart of changes, and the slider on it. Both span the log, and at least ten minutes. */

const STRIP_SECONDS_MIN = 600;
const STRIP_INSET = 12; // pixels: half of the slider's thumb
const STRIP_MS = 900; // between two drawings

let stripSize = {width: 0, height: 0};
let stripDrawnAt = -Infinity;

function redrawStrip() {
  stripDrawnAt = -Infinity;
  if (isShown) renderStrip();
}

/** Whole minutes, with room to see the moment before the first event. */
function stripSeconds() {
  const age = (now() - (present.log[0]?.t ?? now())) / 1000;
  return Math.max(STRIP_SECONDS_MIN, Math.ceil((age * 1.02) / 60) * 60);
}

function renderStrip() {
  if (!stripSize.width || document.hidden || performance.now() - stripDrawnAt < STRIP_MS) return;
  stripDrawnAt = performance.now();
  const seconds = stripSeconds();
  const binSeconds = Math.max(2, Math.ceil((2 * seconds) / (stripSize.width - 2 * STRIP_INSET)));
  const bins = new Map(); // start in seconds -> {all, failures}
  for (const event of present.log) {
    const start = Math.floor(event.t / 1000 / binSeconds) * binSeconds;
    if (!bins.has(start)) bins.set(start, {all: 0, failures: 0});
    bins.get(start).all++;
    if (isFailure(event)) bins.get(start).failures++;
  }
  const most = Math.max(0, ...[...bins.values()].map(it => it.all));
  drawBins(bins, {seconds, binSeconds, most});

  const period =
    seconds === STRIP_SECONDS_MIN ? "in 10 minutes" : `since ${stamp(now() - seconds * 1000)}`;
  const rate = most / binSeconds;
  const peak =
    rate < 0.1 ? "" : `, at most ${rate < 10 ? +rate.toFixed(1) : Math.round(rate)} a second`;
  setText($("from"), `Changes ${period}${most ? peak : ": none"}`);
  setText($("until"), saved ? stamp(now()) : "now");

  const slider = $("at");
  if (moment !== null && document.activeElement === slider) return; // the user holds it
  slider.max = seconds;
  slider.value = seconds - (now() - (moment ?? now())) / 1000;
}

function drawBins(bins, {seconds, binSeconds, most}) {
  const canvas = $("strip");
  const {width, height} = stripSize;
  if (canvas.width !== Math.round(width * devicePixelRatio)) {
    canvas.width = Math.round(width * devicePixelRatio);
    canvas.height = Math.round(height * devicePixelRatio);
  }
  const pen = canvas.getContext("2d");
  const style = getComputedStyle(document.documentElement);
  const [tick, bar, bad] = ["--line", "--bar", "--bad"].map(it => style.getPropertyValue(it));
  const fill = (colour, ...rectangle) => {
    pen.fillStyle = colour;
    pen.fillRect(...rectangle);
  };
  pen.setTransform(devicePixelRatio, 0, 0, devicePixelRatio, 0, 0);
  pen.clearRect(0, 0, width, height);

  const inner = width - 2 * STRIP_INSET;
  for (let tenth = 1; tenth < 10; tenth++) {
    fill(tick, Math.round(STRIP_INSET + (inner * tenth) / 10), height - 5, 1, 5);
  }
  const end = Math.floor(now() / 1000) + 1;
  const barWidth = Math.max(1.5, (inner / seconds) * binSeconds - 0.75);
  for (const [start, {all, failures}] of bins) {
    const x = STRIP_INSET + inner * (1 - (end - start) / seconds);
    const whole = (height - 12) * Math.sqrt(all / Math.max(4, most));
    const failed = failures ? Math.max(4, (whole * failures) / all) : 0;
    fill(bar, x, height - whole, barWidth, whole - failed);
    fill(bad, x, height - failed, barWidth, failed);
  }
}

/** Show a past time, or with null the present. */
function travel(to) {
  if (moment === null && to !== null) wantEvidence(present.nodes.keys());
  moment = to;
  view = to === null ? present : present.viewAt(to);
  const text = to === null ? "" : `${stamp(to)}, ${span(now() - to)} ago`;
  $("at").setAttribute("aria-valuetext", text || "now");
  setText($("moment").firstChild, text);
  setHidden($("moment"), to === null);
  if (to === null) $("at").value = $("at").max;
  changed();
}

$("at").addEventListener("input", ({target}) => {
  const seconds = target.max - target.value;
  travel(seconds ? now() - seconds * 1000 : null);
});
$("moment").lastChild.addEventListener("click", () => {
  travel(null);
  $("at").focus();
});
new ResizeObserver(([entry]) => {
  stripSize = entry.contentRect;
  redrawStrip();
}).observe($("strip"));
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redrawStrip);
