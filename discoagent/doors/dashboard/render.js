/* -- rendering -------------------------------------------------------------------------------- */

let timer = 0,
  shownFilter = "",
  ready = false;
let roomy = true; // so few instances that each has its name beside its cell
let rendered = 0;
function changed() {
  // the first change after a quiet moment shows at once
  timer ||= setTimeout(
    () => {
      timer = 0;
      if (ready) render();
    },
    Math.max(30, rendered + RENDER_MS - performance.now()),
  );
}

function render() {
  const at = moment ?? now(),
    focus = document.activeElement;
  const key = `${words.join(" ")}|${moment}`;
  const size = [...view.services.values()].reduce((sum, it) => sum + it.items.size, 0);
  const all = key !== shownFilter || roomy !== size <= 100;
  roomy = size <= 100;
  shownFilter = key;
  const services = [];
  for (const [name, service] of view.services) {
    if (!service.items.size && !service.lost.size) {
      view.services.delete(name);
      continue;
    }
    if (all || service.changed || !service.verdict) {
      service.verdict = assess(service, at);
      service.drawn = false;
      service.changed = false;
    }
    services.push(service);
  }
  services.sort(byName(it => it.name));
  renderVerdict(services, at);
  renderServices(services, at);
  renderNodes(at);
  renderFeed(at);
  renderDetail();
  if (focus !== document.activeElement && focus.isConnected) focus.focus({preventScroll: true});
  showLink();
  drawStrip();
  rendered = performance.now();
}
