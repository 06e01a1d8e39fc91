/* Makes and changes elements. What comes from the cluster is only ever set as text. */

const ROWS_MAX = 400; // of a list, until its user asks for all
const ROWS_MAX_NARROW = 8;
const LEVEL_CLASS = {
  [NEUTRAL]: "neutral",
  [WELL]: "well",
  [NOTABLE]: "notable",
  [IMPAIRED]: "impaired",
  [DOWN]: "down",
};

const narrow = matchMedia("(max-width: 759px)");
const $ = id => document.getElementById(id);

/** Make an element. Children that are false, null or empty are left out. */
function el(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  for (const name in attributes) made.setAttribute(name, attributes[name]);
  for (const child of children) if (child) made.append(child);
  return made;
}

// These three leave an equal value alone, because setting it costs a style pass.
function setText(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

function setHidden(element, isHidden) {
  if (element.hidden !== isHidden) element.hidden = isHidden;
}

function setClass(element, names) {
  if (element.className !== names) element.className = names;
}

/** Give `parent` one child for each item, in order. The child of a key stays the same. */
function sync(parent, items, {keyOf, make, update}) {
  const before = parent.keyed ?? new Map();
  const wanted = new Map();
  for (const item of items) wanted.set(keyOf(item), item);
  for (const [key, child] of before) if (!wanted.has(key)) child.remove();
  parent.keyed = new Map();
  let place = parent.firstChild;
  for (const [key, item] of wanted) {
    const child = before.get(key) ?? make(item);
    update(child, item);
    parent.keyed.set(key, child);
    if (child === place?.nextSibling) place = child; // the one before it moves down
    if (child === place) place = place.nextSibling;
    else parent.insertBefore(child, place);
  }
}

/** Change `node` only where it differs from `model`, so that the focus and a selection stay.
    Children correspond by their `data-key`, and otherwise by their order. */
function adjust(node, model) {
  if (node.isEqualNode(model)) return;
  if (node.nodeType === Node.TEXT_NODE) {
    node.data = model.data;
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!model.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const {name, value} of model.attributes) node.setAttribute(name, value);
  const withKeys = parent => {
    let count = 0;
    return [...parent.childNodes].map(it => [`${it.nodeName} ${it.dataset?.key ?? count++}`, it]);
  };
  node.keyed = new Map(withKeys(node));
  sync(node, withKeys(model), {
    keyOf: ([key]) => key,
    make: ([, child]) => child,
    update: (child, [, wanted]) => adjust(child, wanted),
  });
}

/** Fill the list of a section. `empty` is the note for a list without items: [text, command]. */
function renderList(section, items, rows, empty, mostIfNarrow = ROWS_MAX_NARROW) {
  const [, list, emptyNote, more] = section.children;
  const most = section.showsAll ? Infinity : narrow.matches ? mostIfNarrow : ROWS_MAX;
  sync(list, items.slice(0, most), rows);

  const [text, command] = items.length ? [] : empty;
  const note = el("p", {class: "empty"}, text, command && el("code", {tabindex: "0"}, command));
  note.hidden = !text;
  adjust(emptyNote, note);

  setHidden(more, items.length <= most);
  if (items.length > most) setText(more, `Show all ${items.length.toLocaleString("en")}`);

  // Tab stops once in each list; the arrow keys move within it.
  const first = list.querySelector("a");
  if (first && !list.querySelector("a[tabindex='0']")) first.tabIndex = 0;
}

const path = (...parts) => `#${parts.map(encodeURIComponent).join("/")}`;
const pathOf = it => path("instance", it.service, it.id, it.node);
const rowLink = (kind, name) =>
  el("a", {class: "name", href: path(kind, name), tabindex: "-1"}, name);
const signClass = level => `sign ${LEVEL_CLASS[level]}`;
const timeElement = t =>
  el("time", {datetime: new Date(t).toISOString(), title: new Date(t).toLocaleString()}, stamp(t));

/** Show how many of a list fit the filter. Those that the figures omit are counted `apart`. */
function renderCount(section, shown, all, [apart, why] = []) {
  const whole = apart ? `${all - apart}, plus ${apart} ${why}` : `${all}`;
  const text = words.length ? `${shown} of ${all}` : whole;
  setText(section.querySelector("h2 .soft"), view.isOnRecord ? text : "");
}
