// Runs the dashboard's pure scripts on the data of a saved page, and prints what they show at
// each of some moments. The context has no document, no fetch and no timers, and its clock fails.
const fs = require("node:fs");
const vm = require("node:vm");

const {scripts, data, moments, words} = JSON.parse(fs.readFileSync(0, "utf8"));
const context = vm.createContext({data, moments, words});
vm.runInContext(
  `Date = Object.assign(() => { throw new Error("the clock was read"); }, {parse: Date.parse})`,
  context,
);
for (const filename of scripts) {
  vm.runInContext(fs.readFileSync(filename, "utf8"), context, {filename});
}

/** Runs in the context. A moment of null is the present. `laterWhy` has further answers
    of `why`, as a live page gets them. */
function replay() {
  const present = Present.fromSaved(data);
  for (const [node, why] of data.laterWhy ?? []) present.takeEvidence(node, why);
  return moments.map(moment => {
    const view = moment === null ? present : present.viewAt(moment);
    const at = moment ?? Date.parse(data.at);
    const all = survey(view, at);
    const services = filterServices(all, words);
    const nodes = filterNodes(view, all, words);
    const describe = ({name, verdict}) => ({
      total: verdict.total,
      usable: verdict.usable,
      level: verdict.level,
      cells: Object.fromEntries(verdict.cells.map(({it, state}) => [nameOf(it), state])),
      why: because(verdict, at).flat().join(""),
      shares: shares(view, view.services.get(name)).map(it => ({...it, text: percent(it.share)})),
    });
    const held = all.flatMap(it => [...it.items.values()]);
    const selectedBy = rule => held.filter(it => selects(rule, it)).length;
    return {
      ...headline(view, all, at),
      services: Object.fromEntries(services.map(it => [it.name, describe(it)])),
      nodes: Object.fromEntries(nodes.map(it => [it.node, nodeVerdict(view, it, at)])),
      states: Object.fromEntries(
        nodes.map(it => [it.node, nodeStateText(view, it.node, it.state, at)]),
      ),
      rules: view.rules
        .filter(it => ruleFits(it, words))
        .map(it => ({
          ...it,
          facts: ruleFacts(view, it, at),
          command: endCommand(it),
          selected: selectedBy(it),
        })),
      caveat: rulesCaveat(view),
      transitions: view.transitions.map(it => `${it.node} ${it.after}`),
      opens: bestMatch(services, nodes, words),
      groups: view.feed.groups.map(it => ({
        ...describeGroup(it),
        events: it.events,
        phrases: it.events.map(phrase),
      })),
      lines: feedLines(view, words, {isUnfolded: true}),
    };
  });
}

process.stdout.write(JSON.stringify(vm.runInContext(`(${replay})()`, context)));
