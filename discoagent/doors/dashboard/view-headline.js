const since = service => Math.max(...service.verdict.problems.map(it => it.since));
const named = list => (list.length > 2 ? null : list.map(it => it.name).join(" and "));
const isTroubled = datacenter => datacenter.state === "unreachable" || datacenter.state === "stale";

/** What the state of a datacenter means for clients, and its cause. */
function datacenterText({name, state, heard_ms, error}) {
  const heard =
    heard_ms === null
      ? `There is no answer from ${name} yet`
      : `The last answer from ${name} was ${span(heard_ms)} ago`;
  const effect =
    state === "stale"
      ? "clients get its last known instances"
      : "its services cannot be found from here";
  return `${heard}, so ${effect}.${error ? ` ${upper(error)}.` : ""}`;
}

function renderVerdict(services, at) {
  const level = n => services.filter(it => it.verdict.level === n),
    down = level(3),
    impaired = level(2);
  const nodes = [...view.nodes.values()],
    nodesDown = nodes.filter(it => it.state === "down");
  const nodesOdd = nodes.filter(it => it.state === "suspect" || it.state === "restarting");
  const instances = services.reduce((sum, it) => sum + it.verdict.total, 0);
  const unusable = instances - services.reduce((sum, it) => sum + it.verdict.usable, 0);
  const be = list => (list.length === 1 ? "is" : "are");
  const of = (list, one) => named(list) ?? plural(list.length, one);
  const gone = nodesDown.map(it => ({name: it.node}));
  const sites = moment === null || !datacenters?.length ? datacenters : null; // their past is not on record
  const troubled = sites?.filter(isTroubled) ?? [],
    noGateway = sites?.length === 1 && !sites[0].gateways;
  const [unreachable, stale] = ["unreachable", "stale"].map(state =>
    troubled.filter(it => it.state === state),
  );
  const remarks = [unreachable, stale]
    .filter(it => it.length)
    .map(it => `${of(it, "datacenter")} ${be(it)} ${it[0].state}`);
  if (noGateway) remarks.push("No gateway answers");
  const aboutSites = remarks.length && !down.length && !impaired.length;
  let text,
    worst = 0;
  if (down.length) {
    worst = 3;
    text = `${of(down, "service")} ${be(down)} down`;
  } else if (impaired.length) {
    worst = 2;
    text = `${of(impaired, "service")} ${be(impaired)} impaired`;
  } else if (aboutSites) {
    worst = unreachable.length || noGateway ? 2 : 1;
    text = remarks.shift();
  } else if (nodesDown.length) {
    worst = 1;
    text = `${of(gone, "node")} ${be(gone)} down, all services are up`;
  } else if (!services.length) text = "No services yet";
  else if (nodesOdd.length || level(1).length) {
    worst = 1;
    text = "All services are up";
  } else text = sites ? "All is well" : "All services are up";
  set($("headline"), text);
  look($("headline"), `l${worst}`);

  const unwell = [down, impaired, level(1)].find(it => it.length) ?? [],
    also = remarks.map(it => `${it}.`);
  const latest = unwell.toSorted((a, b) => since(b) - since(a))[0];
  let deck = "";
  if (aboutSites) {
    deck = noGateway
      ? "Services of other datacenters cannot be found from here."
      : datacenterText(unreachable[0] ?? stale[0]);
    if (gone.length) also.push(`Down: ${of(gone, "node")}.`);
  } else if (latest && worst) {
    deck = `${because(latest.verdict, at)[0].join("")}.`;
    if (unwell.length > 1) deck = `The last was ${latest.name}: ${deck}`;
    if (unwell.length > 2 && worst > 1)
      deck = `${unwell
        .slice(0, 6)
        .map(it => it.name)
        .join(", ")}${unwell.length > 6 ? ` and ${unwell.length - 6} more` : ""}. ${deck}`;
    if (down.length && impaired.length) also.push(`Impaired: ${of(impaired, "service")}.`);
    if (gone.length && !gone.some(it => deck.includes(it.name)))
      also.push(`Down: ${of(gone, "node")}.`);
  } else if (worst) {
    deck = "Each service has instances on other nodes.";
  } else if (services.length) {
    const failure = log.findLast(it => it.t <= at && worse(it));
    deck = failure
      ? `The last failure was ${span(at - failure.t)} ago: ${nameOf(failure.before ?? failure.instance)} ${phrase(failure)}.`
      : "No failure is on record.";
  }
  set($("deck"), [deck, ...also].join(" "));

  const alive = nodes.filter(it => it.state !== "left" && it.state !== "down").length;
  const lost = services.reduce((sum, it) => sum + it.lost.size, 0);
  const figures = [
    [
      "Nodes",
      nodesDown.length ? `${alive}/${alive + nodesDown.length}` : `${alive}`,
      nodesDown.length,
    ],
    ["Services", services.length.toLocaleString("en"), 0],
    ["Instances", instances.toLocaleString("en"), 0],
    ["Not usable", unusable.toLocaleString("en"), unusable],
  ];
  if (lost) figures.push(["Lost", lost.toLocaleString("en"), lost]);
  if (sites?.length > 1)
    figures.unshift([
      "Datacenters",
      troubled.length ? `${sites.length - troubled.length}/${sites.length}` : `${sites.length}`,
      troubled.length,
    ]);
  sync(
    $("figures"),
    figures,
    it => it[0],
    it => el("div", {}, el("dt", {}, it[0]), el("dd")),
    (row, it) => {
      set(row.lastChild, it[1]);
      look(row, it[2] ? "loud" : "");
    },
  );
  const count = down.length + impaired.length + unreachable.length;
  if (moment === null)
    document.title = `${count ? `(${count}) ` : ""}${status.cluster ?? ""} · discoagent`;
  icon(worst);
}
