"""Real agents with busy presence, and what their watches and state directories show of it."""

import secrets
import shutil
import signal
import sqlite3
import time
from contextlib import ExitStack, closing, contextmanager, suppress

from discoagent import Disco
from discoagent.model.presence import Tracked
from tests.agent.harness import Cluster, Events, scratch_directory
from tests.agent.programs.rare_commits import DELAYED_COMMITS, LONG
from tests.agent.restarting import NO_CLIENT_AWAITED
from tests.waiting import DEADLINE, wait_until

RARE_COMMITS = "tests.agent.programs.rare_commits"
# Presence is batched as in a large cluster, once three peers have changed theirs.
LONGEST_PAUSE = {
    "core.batching.PUSHES_PER_SECOND": 1 / LONG,
    "core.batching.BUSY_SECONDS": LONG,
    "agent.events.resume.REACH_SECONDS": LONG,
}
# Nor does a timer push a batch or commit one during a test.
ENDLESS_PAUSE = LONGEST_PAUSE | DELAYED_COMMITS | {"core.batching.PAUSE_MAX": LONG}
WAIT_MS = round(DEADLINE * 1000)
NO_HEARTBEAT = NO_CLIENT_AWAITED | {
    "timing.heartbeat_interval": f"{10 * DEADLINE:g}s",
    "timing.suspect_after": f"{20 * DEADLINE:g}s",
    "timing.down_after": f"{31 * DEADLINE:g}s",
    "timing.restart_grace": f"{32 * DEADLINE:g}s",
}
VISITS = ["added", "removed"] * 3  # the events of `visit`


def ask(agent, operation, **arguments):
    with agent.raw() as raw:
        return raw.ask(operation, **arguments)


def users(agent, topic):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        return set(disco.presence(topic))


def sync(agent):
    """Wait until all peers have confirmed the changes of an agent."""
    assert not ask(agent, "seen", wait_ms=WAIT_MS)["missing"]


def restart(cluster, node, number=signal.SIGTERM, **options):
    cluster[node].stop(number)
    return cluster.start(node, **options)


@contextmanager
def batching_cluster():
    """Run four agents that count each other as busy. Only `a` never pushes by a timer."""
    with Cluster(settings=NO_HEARTBEAT) as cluster:
        for node in "bcda":
            cluster.start(node, constants=ENDLESS_PAUSE if node == "a" else LONGEST_PAUSE)
            cluster.wait_acquainted()
        for _ in range(2):  # a peer may get the first change with its initial sync
            for agent in cluster.agents.values():
                ask(agent, "track", topic="lobby", key=agent.node)
                sync(agent)
        yield cluster


def hold_join(cluster):
    """Let `ann` join a new topic at `a`, verify that `b` lacks her, and return the topic."""
    topic = secrets.token_hex(4)
    ask(cluster["a"], "track", topic=topic, key="ann")
    sync(cluster["b"])  # a push of `a` would precede its confirmation
    assert not users(cluster["b"], topic)
    return topic


def keep_busy(agents, heartbeats):
    """Let users join `room` on all agents, for so many heartbeats of each; return the users."""
    joined = set()
    with ExitStack() as stack:
        connections = [stack.enter_context(it.raw()) for it in agents]
        end = received(agents[0], "Heartbeat") + heartbeats * (len(agents) - 1)
        while received(agents[0], "Heartbeat") < end:
            for raw in connections * 5:
                joined.add(key := f"user-{len(joined)}")
                raw.ask("track", topic="room", key=key)
                time.sleep(0.002)  # so that each join has a turn of its own
    wait_until(lambda: all(users(it, "room") == joined for it in agents))
    return joined


def received(agent, kind):
    return agent.status()["counters"].get(f"received.{kind}", 0)


def visit(agent):
    """Let three users join and leave `room`, and return the key of the first."""
    keys = [secrets.token_hex(8) for _ in range(3)]
    with agent.raw() as raw:
        for key in keys:
            meta = Tracked.from_row(raw.ask("track", topic="room", key=key)["row"])
            raw.ask("untrack", topic="room", id=meta.ref)
    return keys[0]


def join_all(agent, keys, topic="room"):
    """Let users join a topic, and return the refs of their metas."""
    with agent.raw() as raw:
        return [Tracked.from_row(raw.ask("track", topic=topic, key=it)["row"]).ref for it in keys]


def watch_topic(agent, topic="room", **options):
    """Watch a topic until `synced`; return the kinds of the events before it, and its token."""
    kinds = []
    with agent.raw() as raw:
        number = raw.send("watch", services=None, topics=[topic], wait_ms=WAIT_MS, **options)
        events = Events(raw, number)
        while (event := next(events)).kind != "synced":
            kinds.append(event.kind)
        raw.send("cancel", watch=number)
        raw.ask("ping")
    return kinds, event.token


def is_committed(agent, table, text):
    """Return whether a table has this text. It reads a copy, because the agent locks its file."""
    with scratch_directory() as copy, suppress(FileNotFoundError, sqlite3.DatabaseError):
        for path in agent.state.glob("agent.db*"):
            shutil.copy(path, copy)
        with closing(sqlite3.connect(copy / "agent.db")) as db:
            return text in str(db.execute(f"SELECT * FROM {table}").fetchall())
    return False
