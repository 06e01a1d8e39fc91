/* The instances and their events: the stream of `watch`, joined to the agent's history. */

const RETRY_MS_MIN = 250;
const RETRY_MS_MAX = 5000;
const CATCH_UP_MS = 10_000; // between two connections of a hidden tab
const OVERLAP_MS = 10_000; // of the history that is read again after a break
// The periods of history to try, each with the number of events that suffices.
const HISTORY_PERIODS = [
  [600_000, 1000],
  [3_600_000, 50],
  [86_400_000, 0],
];

const stream = {
  isCurrent: false, // it has sent `synced`, and the history is read
  historyError: null,
  completeAt: 0, // the log has all events until then, by the browser's clock
  waiting: [], // events that are recorded after the history, unless it has them
  lateAskedAt: 0, // when the history was first read, or last searched for late removals
  lastId: "",
  connection: null,
  pause: new Pause(),
};

/** Follow the events. After a break, the agent sends those that were missed. */
async function follow() {
  let delay = RETRY_MS_MIN;
  for (;;) {
    const connection = (stream.connection = new Connection());
    await connection.read().catch(() => {}); // the poll reports why the door fails
    if (connection.isReleased) await connection.catchingUp;
    connection.close(connection.isReleased ? "hidden" : "failed");
    if (connection.ending !== "hidden") stream.isCurrent = false;
    changed();
    delay = connection.isCaughtUp ? RETRY_MS_MIN : Math.min(delay * 2, RETRY_MS_MAX);
    await stream.pause.sleep({hidden: CATCH_UP_MS, reopen: 0, failed: delay}[connection.ending]);
  }
}

/** An open stream does not say that its agent was away, or when it has caught up. A new one does. */
function reopenStream() {
  stream.isCurrent = false;
  stream.connection.close("reopen");
  stream.pause.wake();
}

/** One request of the stream: the current instances or the missed events, `synced`, and changes. */
class Connection {
  ending = null; // "failed", "hidden" or "reopen"
  isSynced = false;
  isReleased = false; // the request was ended because the tab is hidden
  catchingUp = null; // the promise that the history is read, or has failed
  isCaughtUp = false; // the history is read, too
  doubtful = new Map(); // instances that are gone unless the agent names them before `synced`
  controller = new AbortController();
  silence = 0; // the timer that ends a dead connection

  close(ending) {
    this.ending ??= ending;
    clearTimeout(this.silence);
    this.controller.abort();
  }

  /** A browser has six connections for all tabs of a site, so a hidden tab holds none. It does not
      wait for the history, whose request may need this connection. */
  releaseIfHidden() {
    if (!document.hidden || !this.isSynced) return;
    this.isReleased = true;
    this.controller.abort();
  }

  restartSilence() {
    clearTimeout(this.silence);
    this.silence = setTimeout(() => this.close("failed"), REQUEST_MS);
  }

  async read() {
    const headers = stream.lastId ? {"Last-Event-ID": stream.lastId} : {};
    if (!stream.lastId) this.doubt(null);
    this.restartSilence();
    const response = await request("v1/watch", {headers, signal: this.controller.signal});
    const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = ""; ;) {
      const {done, value} = await reader.read();
      if (done || this.ending) return;
      this.restartSilence();
      const blocks = (rest + value).split("\n\n");
      rest = blocks.pop();
      for (const block of blocks) this.takeBlock(block);
      if (this.isCaughtUp) stream.completeAt = Date.now();
      this.releaseIfHidden();
    }
  }

  takeBlock(block) {
    for (const line of block.split("\n")) {
      if (line.startsWith("data: ")) this.take(JSON.parse(line.slice(6)));
      else if (line.startsWith("id: ")) stream.lastId = line.slice(4);
      else if (line.startsWith(":") && document.hidden && !this.isSynced) {
        stream.isCurrent = false; // the agent is away, and a hidden tab does not wait for it
        this.close("hidden");
      }
    }
  }

  doubt(node) {
    for (const service of present.services.values()) {
      for (const it of service.items.values()) {
        if (node === null || it.node === node) this.doubtful.set(nameOf(it), it);
      }
    }
  }

  take(event) {
    if (event.kind === "reset") this.doubt(event.node);
    else if (event.kind === "synced") this.takeSynced(event);
    else {
      if (this.doubtful.size) this.doubtful.delete(nameOf(subjectOf(event)));
      if (event.kind === "removed") present.drop(event.before);
      else present.put(event.instance);
      if (event.cause) this.record({...event, t: now()});
    }
    if (this.isCaughtUp) changed();
  }

  record(event) {
    if (this.isCaughtUp) present.record(event);
    else stream.waiting.push(event);
    if (isOfNode(event)) wantEvidence([subjectOf(event).node]);
  }

  takeSynced(event) {
    for (const before of this.doubtful.values()) {
      this.take({kind: "removed", cause: "unknown", at: event.at, instance: null, before});
    }
    if (this.isSynced) return;
    this.isSynced = true;
    const ahead = Date.parse(event.at) - Date.now();
    skew = Math.abs(ahead) > 2000 ? ahead : 0;
    this.catchingUp = this.catchUp();
  }

  async catchUp() {
    const askedAt = Date.now();
    const history = await fetchHistory(askedAt - stream.completeAt).catch(error => ({error}));
    if (this.ending) return;
    stream.historyError = history.error;
    if (history.error) {
      stream.waiting = stream.waiting.slice(-LOG_MAX);
      this.close("failed");
    } else {
      takeHistory(history);
      this.isCaughtUp = stream.isCurrent = true;
      stream.completeAt = askedAt;
      stream.lateAskedAt ||= askedAt + skew;
    }
    showIfComplete();
    changed();
  }
}

/** Return {events, from, hasGap}: the events of the last `missedMs`, or else the latest of them. */
async function fetchHistory(missedMs) {
  for (const [periodMs, enough] of HISTORY_PERIODS) {
    const ms = Math.min(periodMs, missedMs + OVERLAP_MS);
    const from = now() - ms;
    const query = `since=${Math.ceil(ms / 1000)}s&limit=${LOG_MAX}`;
    const events = (await ask(`v1/history?${query}`)).map(fromHistory);
    if (events.length >= LOG_MAX) return {events, from: events[0].t, hasGap: true};
    if (ms < periodMs || events.length >= enough) return {events, from, hasGap: ms === periodMs};
  }
}

function takeHistory({events, from, hasGap}) {
  const waiting = stream.waiting.splice(0).filter(it => !hasGap || Date.parse(it.at) > from);
  if (hasGap) present.restartRecord(from);
  present.recordMissing(events, from - OVERLAP_MS);
  present.recordMissing(waiting, from - OVERLAP_MS);
  wantEvidence(events.filter(isOfNode).map(it => subjectOf(it).node));
}

/** A new agent adds the removals that it has missed to its history only when it has met its former
    peers, and no stream tells them. So ask again, each time that the agent's age has doubled. */
async function fetchLateRemovals() {
  const age = now() - present.startedAt;
  const askedAge = stream.lateAskedAt - present.startedAt;
  const hasPeers = present.nodes.size > 1 || present.status.alone;
  if (!stream.isCurrent || !hasPeers || askedAge > MEETING_MS || age < 2 * askedAge) return;
  stream.lateAskedAt = now();
  const {events, from} = await fetchHistory(age).catch(() => ({events: []}));
  const isHeld = it => present.services.get(it.service)?.items.has(idOf(it));
  present.recordMissing(
    events.filter(it => lossOf(it) === "gone" && !isHeld(it.before)),
    from - OVERLAP_MS,
  );
  changed();
}
