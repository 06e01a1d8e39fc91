"""The costs of another datacenter: its events, its queries, and the bytes on the WAN.

Two datacenters have two gateways and two other agents each. A registration in west is timed until a
watcher in east has it, beside one until a watcher on another agent of west has it; also through a
relay that delays by 40 ms each way. A query of a held view through the client is beside the same
query of equal instances on another agent of the own mesh. It ends with the benchmark `cells`.

Each change waits until the gateways have asked again, so one that follows another closely takes up
to a round trip longer. The bytes are those of all four connections in both directions, without the
headers of TCP and IP. The viewed services are on one node, so a change also moves the positions of
the others, which a gateway sends at most every 5 s. The WAN has its key, and the clusters none.
"""

import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count

from discoagent.client import Disco
from tests.agent.sites import Sites
from tests.benchmarks import cells
from tests.benchmarks.kit import load
from tests.benchmarks.kit.programs import Program, program
from tests.benchmarks.kit.report import at_most, in_turns, row, timed, times, title
from tests.waiting import wait_until

ROUNDS = 5
SAMPLES = 30
SIZES = (20, 1_000)
DELAYS = (0, 40)  # milliseconds each way
QUIET = 0.01  # seconds before each change, beside a round trip for the gateways to ask again
APART = 0.15  # seconds between changes that are to travel one by one
VIEWS = 5  # that one cell of a hundred holds of another one
SERVICE_SIZE = 20

_numbers = count()


def main(
    *,
    rounds: int = ROUNDS,
    samples: int = SAMPLES,
    sizes: Sequence[int] = SIZES,
    delays: Sequence[float] = DELAYS,
    cell: cells.Size | None = None,
) -> None:
    """Measure, and print each figure beside its floor."""
    cell = cell or cells.Size()
    title("datacenters: east reads west; each has two gateways")
    for delay in delays:
        with _sites(delay) as (sites, wan), Disco(sites["east"]["a"].socket) as disco:
            if wan is not None:
                _bytes(sites, wan, disco, samples, cell.seconds)
            _events(sites, delay, rounds, samples)
            for size in sizes if delay == delays[0] else ():
                _held(sites, disco, size, rounds, samples)
            _first(sites, disco, delay, samples)
    cells.main(cell)


@contextmanager
def _sites(delay: float) -> Iterator[tuple[Sites, Program | None]]:
    """Only east reads, through a relay if there is a delay."""
    with Sites("east", "west", gateways=2, agents=("a", "b")) as sites, ExitStack() as stack:
        addresses = [sites.settings["west", it]["gateway"]["listen"] for it in sites.gateways]
        wan = stack.enter_context(program("wan_relay", delay, *addresses)) if delay else None
        west = {"name": "west", "addresses": wan.greeting.split() if wan else addresses}
        for node in sites.gateways:
            sites.configure("east", node, "gateway", remote=[west])
            sites.configure("west", node, "gateway", remote=[])
        sites.wait_reachable("east")
        yield sites, wan


def _fill(sites: Sites, name: str, size: int) -> str:
    """Register a new service on `b`, wait until its datacenter has it, and return its name."""
    service = f"service-{next(_numbers)}"
    with load.fill(sites[name]["b"], size, service):
        for agent in sites[name].agents.values():
            with agent.raw() as asker:
                wait_until(lambda asker=asker: len(asker.list(service)) == size)
    return service


def _events(sites: Sites, delay: float, rounds: int, samples: int) -> None:
    with (
        load.Bare(sites["west"]["a"].socket) as owner,
        load.Watcher(sites["west"]["b"], "near") as near,
        load.Watcher(sites["east"]["a"], "far", dc="west") as far,
    ):

        def change(service: str, watcher: load.Watcher) -> float:
            record = load.record(next(_numbers), service)
            frame = load.request(0, "register", **record)
            load.pause(QUIET + 2 * delay / 1000)
            began = time.perf_counter()
            owner.send(frame)
            watcher.receive()
            taken = (time.perf_counter() - began) * 1000
            load.done(owner.receive())
            watcher.send(load.request(2, "more", watch=1, batches=1))
            owner.question("deregister", id=f"{service}/{record['id']}")
            watcher.batch()
            return taken

        ways = partial(change, "far", far), partial(change, "near", near)
        pair = in_turns(rounds, samples, *ways)
    goal = at_most("p50", pair.figure.p50, round(delay + 3 * pair.floor.p50, 1), " ms")
    times(f"register -> remote event, WAN {delay:g} ms", pair, goal)


def _held(sites: Sites, disco: Disco, size: int, rounds: int, samples: int) -> None:
    remote = partial(disco.list, _fill(sites, "west", size), dc="west")
    local = partial(disco.list, _fill(sites, "east", size))
    assert len(remote()) == len(local()) == size
    pair = in_turns(rounds, 3 * samples, timed(remote), timed(local))
    times(f"a held view of {size:,} instances", pair, at_most("p50", pair.ratio, 1.2, "x floor"))


def _first(sites: Sites, disco: Disco, delay: float, samples: int) -> None:
    def first(name: str) -> Callable[[], float]:
        def once() -> float:
            service = _fill(sites, name, SERVICE_SIZE)
            load.pause(QUIET + 2 * delay / 1000)
            began = time.perf_counter()
            assert len(disco.list(service, dc=name)) == SERVICE_SIZE
            return (time.perf_counter() - began) * 1000

        return once

    pair = in_turns(1, samples, first("west"), first("east"))
    times(f"a first query of {SERVICE_SIZE} instances, WAN {delay:g} ms", pair)


def _bytes(sites: Sites, wan: Program, disco: Disco, changes: int, seconds: float) -> None:
    """All four connections together, in both directions, without the headers of TCP and IP."""

    def passed(work: Callable[[], object]) -> tuple[int, float]:
        before, began = int(wan.ask()), time.monotonic()
        work()
        return int(wan.ask()) - before, time.monotonic() - began

    def idle(figure: str) -> float:
        load.pause(seconds / 5)
        size, took = passed(partial(load.pause, seconds))
        row(f"the WAN, idle {figure}", f"{size / took:,.0f} B/s")
        return size / took

    def change() -> None:
        with load.Bare(sites["west"]["b"].socket) as owner:
            for number in range(changes):
                load.done(owner.ask(*load.registrations(1, SERVICE_SIZE + number, services[0])))
                load.pause(APART)

    idle("without views")
    services = [_fill(sites, "west", SERVICE_SIZE) for _ in range(VIEWS)]
    assert all(len(disco.list(it, dc="west")) == SERVICE_SIZE for it in services)
    rate = idle(f"with {VIEWS} views")
    size, took = passed(change)
    row("the WAN, a change in one of them", f"{(size - rate * took) / changes:,.0f} B")
