/* How `resolve` divides the calls to a service, as `discoctl traffic list SERVICE` prints it. Pure.

   The page computes them, because it also shows them for the past and for services without rules.
   The seeded stories compare both. */

const TAG_SETS_MAX = 12; // with more, as with a tag for each host, only the tags of rules count

const weightOf = ({it, state}) => it.weights?.[state === "warning" ? "warning" : "passing"] ?? 1;

/** Return [{tags, place, state, label, weight, count, share, isRuled}] of like instances, by falling
    share. `place` names their nodes if a rule tells nodes apart. */
function shares(view, service) {
  const held = service.verdict.cells.filter(it => !it.event);
  const usable = held.filter(it => USABLE.has(it.state));
  const best = ["passing", "warning"].find(state => usable.some(it => it.state === state));
  const drawn = new Set(best ? usable.filter(it => it.state === best) : usable);
  const total = sum([...drawn], weightOf);
  const partOf = cell => (!drawn.has(cell) ? 0 : total ? weightOf(cell) : 1);

  const ruled = new Set(view.rules.flatMap(it => (it.service === service.name ? it.tags : [])));
  const hasFew = new Set(held.map(({it}) => JSON.stringify(it.tags))).size <= TAG_SETS_MAX;
  const tagsOf = ({it}) => (hasFew ? it.tags : it.tags.filter(tag => ruled.has(tag)));
  const ofNodes = view.rules.filter(it => it.service === service.name && it.node);
  const placeOf = group => {
    const nodes = [...new Set(group.map(({it}) => it.node))].sort().map(node => ({node}));
    return ofNodes.length ? `on ${listed(nodes, "node")}` : "";
  };
  return Map.groupBy(held, cell => JSON.stringify([tagsOf(cell), cell.state, weightOf(cell)]))
    .values()
    .map(group => ({
      tags: tagsOf(group[0]),
      place: placeOf(group),
      state: group[0].state,
      label: [...new Set(group.map(({it, state}) => (it.paused ? "paused" : state)))].join(", "),
      weight: weightOf(group[0]),
      count: group.length,
      share: sum(group, partOf) / (total || drawn.size || 1),
      isRuled:
        group[0].it.tags.some(tag => ruled.has(tag)) ||
        ofNodes.some(rule => selects(rule, group[0].it)),
    }))
    .toArray()
    .sort((a, b) => b.share - a.share);
}
