"""One real agent with both doors, while its cluster grows old. The floor is its own youth.

First each of 200 synthetic peers makes 10,000 changes. Then further hosts come and go in waves,
and a third of them die without leaving. Local users come and go too, each with a checked
instance, a presence, a watch and a message; without root they are all the same user. No name is
used twice. Each age is measured at rest, with no instance left. Nodes are forgotten after 10 s.

The agent's tables of former nodes and users have a sixteenth of their size, so that they are
full after 1,024 hosts. With --full-tables they have all of it, and the churn is longer.

Two rounds of churn take 10 to 15 minutes, and are too few to show where memory levels off. The
state directory grows until the churn has replaced the 50,000 events of the stored log. Threads,
descriptors and CPU time are those of all three processes.
"""

import os
import time
from contextlib import ExitStack
from functools import partial
from itertools import count
from pathlib import Path
from typing import NamedTuple

import dns.message
import dns.query

from discoagent.model.check import Check
from tests.agent.harness import DAEMON, AgentProcess
from tests.agent.keyed import KeyedCluster
from tests.agent.users import as_user
from tests.benchmarks.kit import namespace, small_tables
from tests.benchmarks.kit.hosts import Host, doors_of
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.processes import load_of, resident
from tests.benchmarks.kit.programs import Program, program
from tests.benchmarks.kit.report import Goal, at_most, row, title
from tests.benchmarks.kit.swarm import SwarmProcess
from tests.waiting import DEADLINE, wait_until

SETTINGS = {"timing.restart_grace": "5s", "timing.forget_after": "10s", "socket_mode": "0666"}
FIRST_UID = 61_184  # of systemd's dynamic users
GROWTH_MIB = 64
FULL_TABLES_WAVES = 80  # the largest tables hold 16,384 nodes
MEMORY = "memory of the agent, MiB"
NOISE = {  # by how much a figure that has levelled off may exceed its earlier maximum
    MEMORY: 1,
    "memory of the HTTP door, MiB": 0.5,
    "memory of the DNS door, MiB": 0.5,
    "threads of all three": 0,
    "descriptors of all three": 4,
    "connection attempts a second": 1,
    "idle, % of a core for all three": 0.5,
    "state directory, MiB": 0.2,
}

Figures = dict[str, float]


class Life(NamedTuple):
    """Each age has `waves` of so many `hosts` and `users`. It is measured for `rest` seconds."""

    peers: int = 200
    changes: int = 10_000
    ages: int = 10
    waves: int = 40
    hosts: int = 33
    users: int = 2
    rest: float = 10.0
    agent: str = small_tables.__name__


def main(
    life: Life = Life(),  # noqa: B008 - immutable
    *,
    full_tables: bool = False,
    ages: int | None = None,
) -> None:
    """Measure in a network namespace, where the kernel counts no other's connection attempts."""
    life = life._replace(ages=ages or life.ages)
    if full_tables:
        life = life._replace(waves=FULL_TABLES_WAVES, agent=DAEMON)
    namespace.run(__name__, life)


def _measure(life: Life) -> None:
    with ExitStack() as stack:
        others = stack.enter_context(program("churn", "test", life.peers))
        cluster = stack.enter_context(KeyedCluster())
        agent = cluster.start("a", join=[others.greeting], settings=SETTINGS, program=life.agent)
        wait_until(lambda: SwarmProcess(others).outcome().subscribed == life.peers)
        host = stack.enter_context(doors_of(agent))
        at_rest = partial(_at_rest, agent, host, life)

        young = at_rest()
        _print(f"{life.peers} peers have just joined", young, young, {})
        assert others.ask(f"work {life.changes}")
        ages = [at_rest()]
        goal = at_most("growth", ages[0][MEMORY] - young[MEMORY], GROWTH_MIB, " MiB")
        _print(f"they have made {life.changes:,} changes each", ages[0], young, {MEMORY: goal})

        uids = count(FIRST_UID)
        for age in range(1, life.ages + 1):
            for _ in range(life.waves):
                _wave(agent, host, others, life.hosts, [next(uids) for _ in range(life.users)])
            ages.append(at_rest())
            hosts, users = (age * life.waves * it for it in (life.hosts, life.users))
            goals = _levelled(ages) if age == life.ages else {}
            _print(f"{hosts:,} hosts and {users:,} users have gone", ages[-1], young, goals)


def _wave(agent: AgentProcess, host: Host, others: Program, hosts: int, uids: list[int]) -> None:
    services = others.ask(f"come {hosts} {agent.bind}").split()
    assert len(services) == hosts
    host.http.close()  # the door ends a connection that was idle for long
    for service in services:
        wait_until(partial(_is_served, host, service))
    assert others.ask("go")
    has_users = Path("/proc/self/uid_map").read_text().split()[2] != "1"
    for uid in uids:
        use = partial(_use, agent, f"user-{uid}", host.http.address[1])
        as_user(uid, use) if has_users else use()


def _is_served(host: Host, service: str) -> bool:
    query = dns.message.make_query(f"{service}.service.consul", "SRV")
    records = dns.query.udp(query, host.dns[0], DEADLINE, host.dns[1]).answer
    return bool(records) and service.encode() in host.http.get(f"health/service/{service}")


def _use(agent: AgentProcess, name: str, port: int) -> None:
    """Do what an application does. Its check needs the lookup of a name."""
    check = Check.tcp(f"localhost:{port}", interval=0.1).packed()
    with agent.raw() as raw:
        events = raw.watch(name)
        raw.register(name, id=name, port=port, checks=[check])
        meta = raw.ask("track", topic=name, key=name)["row"][1]
        raw.answer_to(raw.send("listen", topics=[name]))
        raw.ask("broadcast", topic=name, event="started")
        events.until(lambda it: it.instance is not None and it.instance.state == "passing")
        raw.ask("untrack", topic=name, id=meta)
        raw.ask("deregister", id=name)


def _at_rest(agent: AgentProcess, host: Host, life: Life) -> Figures:
    pause(2 * life.rest)  # until the dead are down, and then forgotten
    assert agent.status()["members"]["alive"] > life.peers
    pids = list(host.pids.values())
    before, began = namespace.connection_attempts(), time.monotonic()
    busy = load_of(pids, life.rest)
    attempts = (namespace.connection_attempts() - before) / (time.monotonic() - began)
    memory = [resident(pid) / 2**20 for pid in pids]
    held = [sum(len(os.listdir(f"/proc/{pid}/{it}")) for pid in pids) for it in ("task", "fd")]
    stored = sum(it.stat().st_size for it in agent.state.rglob("*")) / 2**20
    return dict(zip(NOISE, (*memory, *held, attempts, busy, stored), strict=True))


def _levelled(ages: list[Figures]) -> dict[str, Goal]:
    *earlier, last = ages
    return {
        name: ("levels off", last[name] <= max(it[name] for it in earlier) + noise)
        for name, noise in NOISE.items()
    }


def _print(age: str, figures: Figures, young: Figures, goals: dict[str, Goal]) -> None:
    title(f"ageing: {age}")
    for name, value in figures.items():
        floor, wanted = young[name], [goals[name]] if name in goals else []
        ratio = value / floor if floor else None
        row(name, f"{round(value, 1):,}", f"{round(floor, 1):,}", *wanted, ratio=ratio)


if __name__ == "__main__":
    namespace.serve(lambda *life: _measure(Life(*life)))
