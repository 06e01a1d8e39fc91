/* -- the strip -------------------------------------------------------------------------------- */

let room = {width: 0, height: 0},
  drawn = -Infinity;
new ResizeObserver(([entry]) => {
  room = entry.contentRect;
  drawn = -Infinity;
  if (ready) drawStrip();
}).observe($("strip"));

function drawStrip() {
  const canvas = $("strip"),
    {width, height} = room,
    ratio = devicePixelRatio || 1;
  if (!width || document.hidden || performance.now() - drawn < 900) return;
  drawn = performance.now();
  if (canvas.width !== Math.round(width * ratio)) {
    canvas.width = Math.round(width * ratio);
    canvas.height = Math.round(height * ratio);
  }
  const pen = canvas.getContext("2d"),
    style = getComputedStyle(document.documentElement),
    end = Math.floor(now() / 1000) * 1000 + 1000;
  const inset = 12,
    step = Math.max(2, Math.ceil((600 * 2) / (width - 2 * inset)) * 1),
    bins = new Map();
  for (let i = log.length - 1; i >= 0 && log[i].t > end - STRIP_MS; i--) {
    const bin = Math.floor(log[i].t / 1000 / step),
      found = bins.get(bin) ?? [0, 0];
    found[worse(log[i]) ? 1 : 0]++;
    bins.set(bin, found);
  }
  const most = Math.max(4, ...[...bins.values()].map(([fine, bad]) => fine + bad)),
    scale = (height - 12) / Math.sqrt(most);
  pen.setTransform(ratio, 0, 0, ratio, 0, 0);
  pen.clearRect(0, 0, width, height);
  const wide = ((width - 2 * inset) / 600) * step;
  pen.fillStyle = style.getPropertyValue("--line");
  for (let minute = 1; minute < 10; minute++)
    pen.fillRect(Math.round(inset + ((width - 2 * inset) * minute) / 10), height - 5, 1, 5);
  for (const [bin, [fine, bad]] of bins) {
    const x = inset + (width - 2 * inset) * (1 - (end - bin * step * 1000) / STRIP_MS),
      all = Math.sqrt(fine + bad) * scale,
      part = bad ? Math.max(4, (all * bad) / (fine + bad)) : 0;
    pen.fillStyle = style.getPropertyValue("--bar");
    pen.fillRect(x, height - all, Math.max(1.5, wide - 0.75), all - part);
    pen.fillStyle = style.getPropertyValue("--bad");
    pen.fillRect(x, height - part, Math.max(1.5, wide - 0.75), part);
  }
  const peak = Math.max(0, ...[...bins.values()].map(([fine, bad]) => fine + bad)) / step;
  set(
    $("from"),
    `Changes in 10 minutes${peak ? `, at most ${peak < 10 ? +peak.toFixed(1) : Math.round(peak)} a second` : ": none"}`,
  );
  set($("until"), frozen ? stamp(frozen) : "now");
  const slider = $("at"),
    value = moment === null ? 600 : Math.max(0, 600 - (now() - moment) / 1000);
  if (document.activeElement !== slider || moment === null) slider.value = value;
}

function travel(to) {
  moment = to;
  view = to === null ? present : viewOf(to);
  for (const service of view.services.values()) service.changed = true;
  const text = to === null ? "" : `${stamp(to)}, ${span(now() - to)} ago`;
  $("at").setAttribute("aria-valuetext", text || "now");
  if (to === null) {
    $("moment").replaceChildren();
    $("at").value = 600;
  } else {
    const back = el("button", {}, "Back to now");
    back.onclick = () => {
      travel(null);
      $("at").focus();
    };
    if ($("moment").firstChild) $("moment").firstChild.data = text;
    else $("moment").append(text, back);
  }
  changed();
}
