/* -- elements --------------------------------------------------------------------------------- */

/** Make an element; texts among the children stay text. */
function el(tag, attributes = {}, ...children) {
  const made = document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) {
    if (name === "class") made.className = value;
    else if (value !== null && value !== false) made.setAttribute(name, value);
  }
  made.append(...children.filter(child => child || child === 0));
  return made;
}

/** Make the children of `parent` those of `items`, in order; the element of a key stays the same. */
function sync(parent, items, keyOf, make, update) {
  const before = parent.held ?? new Map(),
    held = new Map();
  for (const item of items) held.set(keyOf(item), item);
  for (const [key, child] of before) if (!held.has(key)) child.remove();
  let place = parent.firstChild;
  for (const [key, item] of held) {
    let child = before.get(key);
    if (!child) child = make(item);
    update(child, item);
    held.set(key, child);
    if (child !== place && child === place?.nextSibling) place = child; // the one before it moves down
    if (child === place) place = place.nextSibling;
    else parent.insertBefore(child, place);
  }
  parent.held = held;
}

const set = (element, text) => {
  if (element.textContent !== text) element.textContent = text;
};
const hide = (element, hidden) => {
  if (element.hidden !== hidden) element.hidden = hidden;
}; // setting it again costs a style pass
const look = (element, names) => {
  if (element.className !== names) element.className = names;
};
const path = (...parts) => `#${parts.map(encodeURIComponent).join("/")}`;
const unescaped = text => {
  try {
    return decodeURIComponent(text);
  } catch {
    return "";
  }
};
const pathOf = it => path("instance", it.service, it.id, it.node);
