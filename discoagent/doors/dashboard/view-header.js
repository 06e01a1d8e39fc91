/* The header: whose view this is, and how current. And the notice below the headline. */

function renderHeader() {
  const {cluster, datacenter, node} = present.status;
  const origin = [datacenter && `datacenter ${datacenter}`, node && `seen from ${node}`];
  setText($("cluster"), cluster ?? "discoagent");
  setText($("seen"), origin.filter(Boolean).join(", "));

  const [look, label] = linkLabel();
  setClass($("link"), look);
  setText($("link"), label);

  const notice = gate.entered ? "" : noticeText();
  setClass($("notice"), saved ? "calm" : "");
  setHidden($("notice"), !notice);
  setText($("notice"), notice);
}

function linkLabel() {
  if (gate.entered) return ["wait", "Locked"];
  if (moment !== null) return ["wait", `Past: ${stamp(moment)}`];
  if (saved) return ["wait", `Saved ${fullTimestamp(now())}`];
  if (!isShown) return ["wait", "Connecting"];
  const age = span(Date.now() - polling.freshAt);
  return {
    disconnected: ["away", `No connection for ${age}`],
    stale: ["away", `Stale for ${age}`],
    behind: ["wait", "Catching up"],
    live: ["live", "Live"],
  }[currency()];
}

function noticeText() {
  if (saved) return `This page was saved on ${fullTimestamp(now())}. All ages count from then.`;
  const state = currency();
  const error = polling.error ? ` (${polling.error.message})` : "";
  const shows = isShown
    ? `The page shows the state of ${stamp(polling.freshAt + skew)}, and`
    : "The page";
  if (state === "disconnected")
    return `discoagent-http does not answer${error}. ${shows} connects again by itself.`;
  if (state === "stale")
    return `The agent on this host does not answer. ${shows} continues when the agent is back.`;
  if (stream.historyError)
    return `The history cannot be read (${stream.historyError.message}), so failed instances may be missing.`;

  const {overloaded, isolated, ready} = present.status;
  const doubt = "Nodes shown as suspect may be well.";
  if (overloaded) return `This agent is overloaded: it needs more CPU time. ${doubt}`;
  if (isolated)
    return `This agent gets no messages from most of its peers: it may be cut off. ${doubt}`;
  return ready === false
    ? "The agent is not ready yet: instances of other nodes may be missing."
    : "";
}
