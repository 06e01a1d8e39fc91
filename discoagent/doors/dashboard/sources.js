/* What the page polls for, and how current it is as a whole. */

const POLL_MS = 1000;
const POLL_MS_HIDDEN = 5000;
const POLL_MS_MAX = 15_000;
const LATE_MS = 2500; // after which a missing answer is reported
const EVIDENCE_PER_POLL = 10; // nodes
const DETAIL_MS = 3000;

const polling = {
  freshAt: null, // the time of the members that the page has, by the browser's clock
  dueAt: Date.now(), // of the next poll
  isStale: false, // the door answers without its agent
  error: null, // of the last poll
  isAskingDatacenters: false,
  rulesAskedAt: null, // while that request is in flight
  pause: new Pause(),
};
const wantedEvidence = new Set(); // names of nodes
let fetchedDetail = null; // of the open instance: {name, checks, events}

/** "live", "behind", "stale" or "disconnected". The page is as current as its oldest source. */
function currency() {
  const {freshAt, isStale, error} = polling;
  const isLate = Date.now() - freshAt > LATE_MS;
  const isOverdue = Date.now() > Math.max(polling.dueAt, gate.openedAt) + LATE_MS;
  if (isOverdue || (error && !isStale)) return isLate ? "disconnected" : "behind";
  if (isStale) return isLate ? "stale" : "behind";
  return stream.isCurrent && present.status.ready !== false ? "live" : "behind";
}

const isLastKnown = () => !saved && !view.isPast && currency() !== "live";

/** The time of what the page shows. Without answers it stands still, and so do all ages. */
function shownTime() {
  const isCutOff = !saved && ["stale", "disconnected"].includes(currency());
  return moment ?? (isCutOff ? polling.freshAt + skew : now());
}

function showIfComplete() {
  if (polling.freshAt && (stream.isCurrent || stream.historyError)) show();
}

async function poll() {
  let lastTook = 0;
  for (;;) {
    const askedAt = Date.now();
    try {
      await fetchMembers();
      fetchRules();
      showIfComplete();
      if (!polling.isStale) {
        fetchDatacenters();
        fetchEvidence();
        fetchLateRemovals();
      }
    } catch (error) {
      Object.assign(polling, {error, isStale: error.status === 503});
    }
    changed();
    // A large cluster is asked less often. One slow poll, as at the form for the token, is no sign.
    const took = Math.min(lastTook, Date.now() - askedAt);
    lastTook = polling.error ? 0 : Date.now() - askedAt;
    const rest = Math.min(
      Math.max(document.hidden ? POLL_MS_HIDDEN : POLL_MS, took * 10),
      POLL_MS_MAX,
    );
    polling.dueAt = Date.now() + rest;
    await polling.pause.sleep(rest);
  }
}

async function fetchMembers() {
  const [response, status] = await Promise.all([request("v1/members"), ask("v1/status")]);
  const members = await response.json();
  const staleMs = response.headers.get("X-Disco-Stale-Ms");
  const hasRestarted = polling.freshAt && status.incarnation !== present.status.incarnation;
  const hasSlept = stream.isCurrent && Date.now() - polling.dueAt > POLL_MS_MAX; // as a laptop does
  const hadBreak = polling.error || polling.isStale || hasSlept;
  if (staleMs === null && (hasRestarted || hadBreak)) reopenStream();
  Object.assign(polling, {
    freshAt: Date.now() - Number(staleMs),
    isStale: staleMs !== null,
    error: null,
  });

  present.takeStatus(status, now() - Number(staleMs));
  wantEvidence(present.takeMembers(members, now()));
  const unexplained = members.filter(it => it.state !== "alive" && !present.evidence.has(it.node));
  wantEvidence(unexplained.map(it => it.node));
}

function wantEvidence(nodes) {
  for (const node of nodes) wantedEvidence.add(node);
}

const askWhy = async node =>
  present.takeEvidence(node, await ask(`v1/why/${encodeURIComponent(node)}`));

async function fetchEvidence() {
  const nodes = [...wantedEvidence].slice(0, EVIDENCE_PER_POLL);
  if (!nodes.length) return;
  for (const node of nodes) wantedEvidence.delete(node);
  await Promise.allSettled(nodes.filter(it => present.nodes.has(it)).map(askWhy));
  if (moment !== null) travel(moment);
  changed();
}

/** The answer can take seconds, so nothing waits for it. */
async function fetchDatacenters() {
  const {ready, gateways} = present.status;
  if (polling.isAskingDatacenters || ready === false) return; // it may not know its gateways yet
  polling.isAskingDatacenters = true;
  try {
    // An agent keeps the other datacenters when its last gateway leaves.
    const hasGateway = gateways?.length > 0;
    const found =
      hasGateway || present.datacenters?.length !== 0 ? await ask("v1/datacenters") : [];
    present.datacenters = hasGateway || found.length > 1 ? found : [];
  } catch {
    if (!present.datacenters?.some(isTroubled)) present.datacenters = null; // only bad news stays
  }
  polling.isAskingDatacenters = false;
  changed();
}

/** The status counts the rules, so a cluster without any needs no request. */
async function fetchRules() {
  const {traffic_rules, turns = {}} = present.status;
  if (!traffic_rules && !Object.keys(turns).length) {
    present.takeTraffic({rules: [], missing: []});
    return;
  }
  if (polling.rulesAskedAt !== null) {
    const waited = Date.now() - polling.rulesAskedAt;
    if (waited > LATE_MS) present.rulesError = `there has been no answer for ${span(waited)}`;
    return;
  }
  if (!present.rules.length) present.rulesError ||= "the agent has not answered yet";
  if (polling.isStale || document.hidden) return;
  polling.rulesAskedAt = Date.now();
  try {
    present.takeTraffic(await ask("v1/traffic"));
  } catch (error) {
    present.rulesError = error.message;
  }
  polling.rulesAskedAt = null;
  changed();
}

/** Fetch what only the agent knows of the open node or instance. */
async function fetchDetail() {
  if (!opened || saved || document.hidden) return;
  const {kind, names} = opened;
  try {
    if (kind === "node" && present.nodes.has(names[0])) await askWhy(names[0]);
    if (kind === "instance") await fetchInstance(...names);
  } catch {
    // The detail shows what the stream has told.
  }
  changed();
}

async function fetchInstance(service, id, node) {
  const name = nameOf({service, id, node});
  const isHeld = present.services.get(service)?.items.has(idOf({id, node}));
  if (!isHeld && !present.log.some(event => nameOf(subjectOf(event)) === name)) return;
  const part = [service, idOf({id, node})].map(encodeURIComponent).join("/");
  const checks = isHeld ? (await ask(`v1/instances/${part}`)).checks : null;
  fetchedDetail = {name, checks, events: (await ask(`v1/why/${part}`)).map(fromHistory)};
}
