/* What the words of the filter select. Pure.

   Each word must match: a part of a name, an address, a tag, a label or a reason, or a whole state. */

const searchTexts = new WeakMap(); // instance -> the text that words are looked for in

const isState = (word, state) => word === state || (word === "maintenance" && state === "maint");

/** Without its author, or the name of a node would find all that was paused from there. */
const pauseReason = it => pauseText(it).replace(/^paused( by .*?(: |$))?/, "");

function cellFits({it, state}, words) {
  if (!words.length) return true;
  if (!searchTexts.has(it)) {
    const parts = [
      it.service,
      it.display_name,
      it.id,
      it.node,
      endpoint(it),
      ...it.tags,
      ...pairs(it.meta),
      it.owner?.unit,
      it.own_maint?.reason,
      it.node_maint?.reason,
      pauseReason(it),
    ];
    searchTexts.set(it, parts.join(" ").toLowerCase());
  }
  const text = searchTexts.get(it);
  return words.every(
    word => text.includes(word) || isState(word, state) || (word === "paused" && it.paused),
  );
}

function eventFits(event, words) {
  if (!words.length) return true;
  return cellFits({it: subjectOf(event), state: event.instance?.state ?? lossOf(event)}, words);
}

function nodeFits({node, state, labels, maint}, words) {
  if (!words.length) return true;
  const text = [node, ...pairs(labels), maint?.reason].join(" ").toLowerCase();
  return words.every(
    word => text.includes(word) || word === state || (maint && isState(word, "maint")),
  );
}

function ruleFits({action, service, tags, node, by, reason}, words) {
  const text = [service, ...tags, node, by, reason].join(" ").toLowerCase();
  const states = {pause: ["paused"], turn: ["maint", "maintenance"]}[action] ?? [];
  return words.every(word => text.includes(word) || word === action || states.includes(word));
}

const filterServices = (services, words) =>
  services.filter(service => service.verdict.cells.some(cell => cellFits(cell, words)));

/** The nodes that fit, or that have an instance that fits. */
function filterNodes(view, services, words) {
  const nodes = [...view.nodes.values()];
  if (!words.length) return nodes;
  const hosts = new Set();
  for (const service of services) {
    for (const cell of service.verdict.cells) if (cellFits(cell, words)) hosts.add(cell.it.node);
  }
  return nodes.filter(it => hosts.has(it.node) || nodeFits(it, words));
}

/** What Enter opens, as [kind, name]: the name itself, else one that begins so, else the first. */
function bestMatch(services, nodes, words) {
  const typed = words.join(" ");
  const targets = [
    ...services.map(it => ["service", it.name]),
    ...nodes.map(it => ["node", it.node]),
    ...services.flatMap(it => it.verdict.displayNames.map(shown => ["service", it.name, shown])),
  ];
  const find = test => targets.find(it => test(it.at(-1).toLowerCase()))?.slice(0, 2);
  return find(name => name === typed) ?? find(name => name.startsWith(typed)) ?? targets[0];
}
