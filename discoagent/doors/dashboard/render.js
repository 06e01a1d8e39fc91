/* When the page is drawn. */

const RENDER_MS = 500; // between two renderings, so that a flood of events costs little

let isShown = false; // the first data has arrived
let renderTimer = 0;
let renderedAt = 0;

/** Render soon. The first change after a quiet moment shows at once. */
function changed() {
  const delay = Math.max(30, renderedAt + RENDER_MS - performance.now());
  renderTimer ||= setTimeout(() => {
    renderTimer = 0;
    render();
  }, delay);
}

function render() {
  renderHeader();
  if (!isShown) return;
  const at = shownTime();
  const focus = document.activeElement;
  const services = survey(view, at);
  renderHeadline(services, at);
  renderRules(at);
  renderServices(services, at);
  renderNodes(services, at);
  renderFeed();
  renderDetail(at);
  if (focus !== document.activeElement && focus.isConnected) focus.focus({preventScroll: true});
  renderStrip();
  renderedAt = performance.now();
}

/** Show the page, all at once. */
function show() {
  if (isShown) return;
  isShown = true;
  document.body.classList.remove("waiting");
  route();
}
