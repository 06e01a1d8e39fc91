const saved = $("snapshot").textContent.trim();
if (saved) {
  const data = JSON.parse(saved);
  frozen = Date.parse(data.at);
  status = data.status;
  datacenters = data.datacenters ?? [];
  takeMembers(data.members);
  data.instances.forEach(it => present.put(it));
  learn(data.history.map(it => ({...it, t: Date.parse(it.seen_at)})));
  for (const [name, it] of Object.entries(data.why)) takeEvidence(name, it);
  showStatus();
  begin();
} else {
  token = sessionStorage.getItem("token") ?? "";
  follow();
  pollMembers();
}
