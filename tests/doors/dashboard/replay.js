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

/** Runs in the context. A moment of null is the present. */
function replay() {
  const present = Present.fromSaved(data);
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
      shares: shares(view.services.get(name)),
    });
    return {
      ...headline(view, all, at),
      services: Object.fromEntries(services.map(it => [it.name, describe(it)])),
      nodes: Object.fromEntries(nodes.map(it => [it.node, nodeVerdict(view, it, at)])),
      opens: bestMatch(services, nodes, words),
      groups: view.feed.groups.map(it => ({...describeGroup(it), events: it.events})),
      lines: feedLines(view, words, {isUnfolded: true}),
    };
  });
}

process.stdout.write(JSON.stringify(vm.runInContext(`(${replay})()`, context)));
