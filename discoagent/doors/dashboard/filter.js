/* -- the filter ------------------------------------------------------------------------------- */

let words = [];
const texts = new WeakMap();
function fits(it, state = "") {
  if (!words.length) return true;
  let text = texts.get(it);
  if (text === undefined) {
    const meta = Object.entries(it.meta ?? {}).map(([key, value]) => `${key}=${value}`);
    text = [
      it.service,
      it.id,
      it.node,
      it.address && endpoint(it),
      ...(it.tags ?? []),
      ...meta,
      it.owner?.unit,
    ]
      .join(" ")
      .toLowerCase();
    texts.set(it, text);
  }
  return words.every(word => text.includes(word) || state.startsWith(word));
}
