/* How `resolve` divides the calls to a service, as `discoctl traffic list` prints it. Pure. */

const weightOf = ({it, state}) => it.weights?.[state === "warning" ? "warning" : "passing"] ?? 1;

/** Return [{tags, state, weight, count, share}] of like instances, the greatest share first. */
function shares(service) {
  const held = service.verdict.cells.filter(it => !it.event);
  const usable = held.filter(it => USABLE.has(it.state));
  const best = ["passing", "warning"].find(state => usable.some(it => it.state === state));
  const drawn = new Set(best ? usable.filter(it => it.state === best) : usable);
  const total = sum([...drawn], weightOf);
  const shareOf = cell => (!drawn.has(cell) ? 0 : total ? weightOf(cell) / total : 1 / drawn.size);
  return grouped(held, cell => JSON.stringify([cell.it.tags, cell.state, weightOf(cell)]))
    .map(group => ({
      tags: group[0].it.tags,
      state: group[0].state,
      weight: weightOf(group[0]),
      count: group.length,
      share: sum(group, shareOf),
    }))
    .sort((a, b) => b.share - a.share);
}
