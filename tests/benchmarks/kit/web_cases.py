"""The measurements of `web_host`. Each runs the agents of one code, and returns named figures."""

import os
import resource
import signal
import statistics
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import NamedTuple

from discoagent.agent.stored.persistence import COMMIT_BURST, COMMIT_INTERVAL
from discoagent.client import Disco
from discoagent.core.batching import PAUSE_MAX
from tests.agent.harness import AgentProcess, Cluster
from tests.benchmarks.kit.busy_cluster import BYSTANDER, WATCHER, BusyCluster, Setup, busy_cluster
from tests.benchmarks.kit.busy_costs import PROMPT_COMMITS_PER_SECOND
from tests.benchmarks.kit.load import PATIENCE_MS, Bare, done, pause, record, request
from tests.benchmarks.kit.processes import ran, resident, written
from tests.benchmarks.kit.programs import Program, program
from tests.benchmarks.kit.stall_meter import stall_meter
from tests.benchmarks.kit.steady import command
from tests.releases.running import TODAY, Code
from tests.waiting import wait_until

BUSY_RATE, OWN_RATE, CALM_RATE = 1_000, 50, 8  # changes a second
USERS_PER_HOST = 100
TIMEOUT = PATIENCE_MS / 1000
LOOKUPS = 3
STORE_SECONDS = 0.3  # until an agent has passed its events to the store
LOBBY = "lobby"

Figures = dict[str, tuple[float, str]]
"""The value and the unit of each figure."""


class Size(NamedTuple):
    """`seconds` is the duration of a steady load, or the time between the setup and an event."""

    metas: int = 0
    hosts: int = 0
    seconds: float = COMMIT_INTERVAL


def steady(code: Code, size: Size) -> Figures:
    """Measure a web host whose users come and go, among busy hosts."""
    with _among_busy_hosts(code, size) as (cluster, web):
        command(web, "rate", OWN_RATE)
        figures = _rates(cluster.agent, [cluster.generator, web], size.seconds)
        with stall_meter(cluster.agent) as stall:  # afterwards, because pings cost CPU time
            pause(min(size.seconds, COMMIT_INTERVAL))
            figures["longest stall"] = stall(), "ms"
        _verify(cluster, web)
    return figures


def calm(code: Code, size: Size) -> Figures:
    """Measure a bystander of a calm cluster. The baseline's agent watches every topic instead."""
    role = BYSTANDER if code is TODAY else WATCHER
    with busy_cluster(code, Setup(size.hosts, role, users=size.hosts * USERS_PER_HOST)) as cluster:
        command(cluster.generator, "rate", CALM_RATE)
        figures = _rates(cluster.agent, [cluster.generator], size.seconds)
        command(cluster.generator, "rate", 0)
        cluster.verify()
    return figures


def restart(code: Code, size: Size) -> Figures:
    """Measure a restart of the web host's agent, until all watches have resumed."""
    with _among_busy_hosts(code, size) as (cluster, web):
        pause(size.seconds)
        former = cluster.agent
        before = _written_by_children() + written(former.pid)
        former.stop()
        at_stop = _written_by_children() - before
        pause(PAUSE_MAX)  # so that every host has pushed a change
        agent = cluster.start_again()
        at_start = ran(agent.pid)
        with stall_meter(agent) as stall:
            began = ran(agent.pid)
            figures = {
                "sent to the watches": (command(web, "resume") / 1000, "kB"),
                "CPU time of resuming": (1000 * (ran(agent.pid) - began), "ms"),
                "CPU time of the start": (1000 * at_start, "ms"),
                "longest stall": (stall(), "ms"),
                "written to disk": ((at_stop + written(agent.pid)) / 1000, "kB"),
                "memory": (resident(agent.pid) / 2**20, "MiB"),
            }
        _verify(cluster, web)
    return figures


def deployment(code: Code, size: Size) -> Figures:
    """Measure the kill of the web process."""
    with _with_peers(code, size) as (agents, web, mirror):
        with _costs(*agents.agents.values()) as figures:
            os.kill(web.pid, signal.SIGKILL)
            _await_metas(agents, mirror, 0)
        return figures | _causes(mirror, "exit:SIGKILL", size)


def host_down(code: Code, size: Size) -> Figures:
    """Measure the peers of a web host that falls silent, and later returns."""
    with _with_peers(code, size) as (agents, _, mirror):
        peers = agents["watcher"], agents["bystander"]
        with _costs(*peers) as figures:
            agents["owner"].signal(signal.SIGSTOP)
            _await_metas(agents, mirror, 0)
        figures |= _causes(mirror, "node-down", size)
        with _costs(*peers) as back:
            agents["owner"].signal(signal.SIGCONT)
            _await_metas(agents, mirror, size.metas)
        return figures | {f"{name} at the return": back[name] for name in back if "stall" in name}


def lookup(code: Code, size: Size) -> Figures:
    """Measure a list, a lookup by key and a count of one topic, through today's library."""
    with Cluster() as agents:
        agent = agents.start("owner", tree=code.root)
        track = partial(request, operation="track", topic=LOBBY, meta=record(0)["meta"])
        with Bare(agent.socket) as client:
            for answer in client.pipeline([track(n, key=f"user:{n}") for n in range(size.metas)]):
                done(answer)
        pause(size.seconds)
        with Disco(agent.socket, timeout=TIMEOUT) as disco:
            one_key = partial(disco.presence, LOBBY, key="user:0")
            with stall_meter(agent) as stall:
                expected = {"user:0": disco.presence(LOBBY)["user:0"]}
                figures = {"a list: longest stall": (stall(), "ms")}
                assert one_key() == expected
                figures["the first lookup: longest stall"] = stall(), "ms"
            assert disco.topics(LOBBY)[0]["keys"] == size.metas
            figures["one key: CPU time"] = _cpu_ms(agent, one_key), "ms"
            figures["a count: CPU time"] = _cpu_ms(agent, partial(disco.topics, LOBBY)), "ms"
        return figures | {"memory": (resident(agent.pid) / 2**20, "MiB")}


@contextmanager
def _among_busy_hosts(code: Code, size: Size) -> Iterator[tuple[BusyCluster, Program]]:
    with (
        busy_cluster(code, Setup(size.hosts, users=size.hosts * USERS_PER_HOST)) as cluster,
        program("web_process", cluster.agent.socket, size.metas) as web,
    ):
        command(cluster.generator, "rate", BUSY_RATE)
        yield cluster, web


def _verify(cluster: BusyCluster, web: Program) -> None:
    """End the load, and wait until the watches show exactly the metas of all hosts."""
    for source in (cluster.generator, web):
        command(source, "rate", 0)
    expected = {*command(cluster.generator, "entries"), *command(web, "own")}
    wait_until(lambda: pause(0.1) or set(command(web, "entries")) == expected, TIMEOUT)


@contextmanager
def _with_peers(code: Code, size: Size) -> Iterator[tuple[Cluster, Program, Program]]:
    """Yield three real agents, the owner's web process, and the watcher's mirror of all topics."""
    # Without the grace, a frozen agent is down as soon as a dead host would be.
    with Cluster(settings={"timing.restart_grace": "0s"}) as agents:
        for node in ("watcher", "bystander", "owner"):
            agents.start(node, tree=code.root)
        agents.wait_acquainted()
        with (
            program("mirror", agents["watcher"].socket, "presence") as mirror,
            program("web_process", agents["owner"].socket, size.metas) as web,
        ):
            _await_metas(agents, mirror, size.metas)
            pause(size.seconds)
            yield agents, web, mirror


def _await_metas(agents: Cluster, mirror: Program, metas: int) -> None:
    wait_until(lambda: pause(0.05) or command(mirror, "count") == metas, TIMEOUT)
    # Listing the topics would stall the bystander, so compare the numbers of events.
    events = agents["watcher"].status()["events"]
    wait_until(lambda: pause(0.05) or agents["bystander"].status()["events"] >= events, TIMEOUT)


def _causes(mirror: Program, cause: str, size: Size) -> Figures:
    share = command(mirror, "causes").get(cause, 0) / size.metas
    return {"removals with their cause": (100 * share, "%")}


@contextmanager
def _costs(*agents: AgentProcess) -> Iterator[Figures]:
    """Yield a dictionary that has each agent's costs of the block once that has ended."""
    figures: Figures = {}
    with ExitStack() as stack:
        stalls = [stack.enter_context(stall_meter(it)) for it in agents]
        for stall in stalls:
            stall()
        before = [(ran(it.pid), written(it.pid)) for it in agents]
        yield figures
        pause(STORE_SECONDS)
        for it, stall, (cpu, disk) in zip(agents, stalls, before, strict=True):
            figures[f"{it.node}: longest stall"] = stall(), "ms"
            figures[f"{it.node}: CPU time"] = 1000 * (ran(it.pid) - cpu), "ms"
            figures[f"{it.node}: written to disk"] = (written(it.pid) - disk) / 1000, "kB"
            figures[f"{it.node}: memory"] = resident(it.pid) / 2**20, "MiB"


def _rates(agent: AgentProcess, sources: list[Program], seconds: float) -> Figures:
    def totals() -> list[float]:
        return [sum(command(it, "made") for it in sources), ran(agent.pid), written(agent.pid)]

    if seconds >= COMMIT_INTERVAL:
        seconds -= seconds % COMMIT_INTERVAL
        pause(COMMIT_BURST / PROMPT_COMMITS_PER_SECOND + COMMIT_INTERVAL)  # commits the setup
    before, began = totals(), time.monotonic()
    pause(seconds)
    after, took = totals(), time.monotonic() - began
    changes, cpu, disk = ((last - first) / took for first, last in zip(before, after, strict=True))
    return {
        "changes": (changes, "/s"),
        "share of a core": (100 * cpu, "%"),
        "written to disk": (disk / 1000, "kB/s"),
        "memory": (resident(agent.pid) / 2**20, "MiB"),
    }


def _cpu_ms(agent: AgentProcess, call: Callable[[], object]) -> float:
    """Return the median CPU time of a call, in the agent and this process together."""

    def once() -> float:
        in_agent, began = ran(agent.pid), time.process_time()
        call()
        in_client = time.process_time() - began
        pause(0.005)  # the kernel updates the agent's time when it sleeps
        return 1000 * (in_client + ran(agent.pid) - in_agent)

    return statistics.median(once() for _ in range(LOOKUPS))


def _written_by_children() -> int:
    """Return the disk writes of the child processes that have ended, in bytes."""
    return 512 * resource.getrusage(resource.RUSAGE_CHILDREN).ru_oublock
