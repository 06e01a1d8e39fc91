"""Each benchmark runs with tiny numbers and prints its lines."""

from collections.abc import Callable
from functools import partial

import pytest
from click.testing import CliRunner

from tests.benchmarks import (
    ageing,
    balancing,
    broadcasts,
    browsers,
    busy,
    cells,
    checks,
    consul,
    containers,
    crowd,
    deaths,
    flood,
    forgetting,
    interfaces,
    lifetimes,
    logouts,
    lost_agents,
    memory,
    mesh,
    overload,
    peers,
    proxy,
    scale,
    soak,
    stalls,
    traffic,
    turns,
    unread_streams,
    wan_port,
    wave,
    web_host,
)
from tests.benchmarks.__main__ import main, names
from tests.benchmarks.kit import catalog_cases, report
from tests.releases.running import TODAY
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

TINY: dict[str, tuple[Callable[[], None], list[str]]] = {
    "memory": (
        partial(memory.main, entries=200, idle_seconds=0.1, settle=0.1),
        ["idle agent, memory", "idle agent, share of a core", "its owner", "a replica"],
    ),
    "lifetimes": (
        partial(lifetimes.main, rounds=1, deaths=1, resident=50),
        ["a registered process", "the child of `run`", "the wrapper of `run`", "50 entries"],
    ),
    "proxy": (
        partial(proxy.main, sizes=((2, 3),), changes=1, interval=0.1, calls=5, settle=0),
        ["proxy: a change"],
    ),
    "balancing": (
        partial(balancing.main, calls=4, sicknesses=("503",)),
        ["503: requests", "asyncio.timeout", "haproxy"],
    ),
    "broadcasts": (
        partial(broadcasts.main, rounds=1, samples=2, loop=5, listeners=3, sizes=(100,)),
        ["register at the sender", "register at the receiver", "3 listeners"],
    ),
    "busy": (
        partial(busy.steady, "tiny", busy.Case(busy.Setup(5, users=20), 100), [TODAY], 0.2, 2),
        ["written to disk", "sync requests", "delay of a join", "delay of a registration"],
    ),
    "checks": (
        partial(checks.main, checks=3, interval=0.1, seconds=0.1),
        ["3 checks, share of a core", "a run of an exec check"],
    ),
    "containers": (
        partial(containers.main, containers=2, idle_seconds=0.1, deaths=0),
        ["2 containers, share of a core", "2 containers, memory"],
    ),
    "crowd": (
        partial(crowd.main, agents=3, seconds=1.0, settle=0.1),
        ["all know each other", "idle, share of a core", "memory of all"],
    ),
    "overload": (
        partial(overload.main, agents=2, idle_seconds=0.2, look=0.1, busy=0.1, hold=0.2),
        ["a fifth restarts: at rest", "down among bystanders", "messages and connections to it"],
    ),
    "wave": (
        partial(wave.main, agents=2, factor=1, look=0.1),
        ["1 restart: at rest", "requests to a restarted agent", "Hellos to a restarted agent"],
    ),
    "flood": (
        partial(flood.main, rounds=1, samples=3, entries=50),
        ["a flood of gets", "40 mute readers", "memory of the mute readers"],
    ),
    "scale": (
        partial(
            scale.main,
            cases=[scale.Case(60, "default", thorough=True)],
            seconds=0.5,
            settle=0.5,
            ageing=2,
        ),
        [
            "start until all are alive",
            "idle, share of a core",
            "memory",
            "file descriptors",
            "would set it down",
            "when the queues have aged",
            "peers alive, until ready",
        ],
    ),
    "peers": (partial(peers.main, rounds=1, samples=2), ["discoagent", "redis", "etcd", "serf"]),
    "stalls": (
        partial(stalls.main, instances=20, seconds=0.1),
        ["selects none of 10", "10 in maintenance", "later stalls of the exporting"],
    ),
    "traffic": (partial(traffic.main, sizes=(3,)), ["3 nodes"]),
    "forgetting": (partial(forgetting.main, peers=2, seconds=0.1), ["1 of 2 peers", "stall"]),
    "logouts": (
        partial(logouts.main, standing=5, tabs=4, rounds=1),
        ["closed sockets and callbacks", "until messages flow"],
    ),
    "turns": (
        partial(turns.main, peers=3, instances=40, hosts=4, seconds=0.2),
        ["among 3 peers", "4 services", "10 services", "flags for each turn"],
    ),
    "unread_streams": (
        partial(unread_streams.main, streams=1, messages=2, shapes=("escaped text",)),
        ["a stream, escaped text", "TLS"],
    ),
    "soak": (
        partial(soak.main, minutes=0.05, seed=1),
        ["registered", "slowest of 1 agreements", "wrong events and lists"],
    ),
    "wan_port": (
        partial(wan_port.main, seconds=0.1, rotations=1),
        ["a wrong key", "garbage", "oversized", "random views", "peak memory", "rotation"],
    ),
}

# The quick ones among those with figures in the documents. A release runs the others with the soak.
IN_CI = {"memory", "peers", "scale"}


@pytest.mark.release_only
@pytest.mark.parametrize("name", [it if it in IN_CI else in_soak(it) for it in TINY])
def test_a_benchmark_prints_its_figures(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Every figure is printed, and each with a goal has its result."""
    run, figures = TINY[name]

    run()

    printed = capsys.readouterr().out.splitlines()
    assert all(any(figure in line for line in printed) for figure in figures)
    assert all(line.endswith(("met", "MISSED", " -")) for line in printed[3:])


@pytest.mark.release_only
@pytest.mark.parametrize("case", [it if it == "steady" else in_soak(it) for it in web_host.CASES])
def test_the_benchmark_of_a_web_host(case: str, capsys: pytest.CaptureFixture[str]) -> None:
    """Each case verifies its own lists. No goal may name a figure that is not measured."""
    web_host.compare(case, web_host.Size(metas=20, hosts=3, seconds=0.2), [TODAY])

    printed, goals = capsys.readouterr().out, web_host.CASES[case]
    for figure in (*goals.ratios, *goals.maxima, *goals.minima):
        assert f"  {figure}  " in printed


def test_the_benchmark_of_cells(capsys: pytest.CaptureFixture[str]) -> None:
    cells.main(cells.Size(4, 20, (2,), 0.3))

    printed = capsys.readouterr().out
    for figure in ("share of a core", "idle poll", "cached"):
        assert figure in printed


@pytest.mark.release_only
def test_the_benchmark_of_ageing(capsys: pytest.CaptureFixture[str]) -> None:
    """It fails by itself if a change or a new host does not reach the agent or its doors."""
    ageing.main(ageing.Life(peers=3, changes=20, ages=2, waves=1, hosts=3, users=1, rest=0.1))

    printed = capsys.readouterr().out
    if "a right to unshare" in printed:
        pytest.skip("needs a network namespace")
    for figure in ("20 changes each", "6 hosts", "growth <= 64 MiB", "levels off", *ageing.NOISE):
        assert figure in printed


@pytest.mark.soak
def test_the_benchmark_of_a_mesh(capsys: pytest.CaptureFixture[str]) -> None:
    """It waits for `restart_grace`. Its goals are counts, not times."""
    mesh.main(agents=4, factor=1)

    printed = capsys.readouterr().out
    for figure in ("[timing] x 1", "all 4 agree", "descriptors", "0 in 3 watches", "3 removals"):
        assert figure in printed
    assert "MISSED" not in printed


@pytest.mark.soak
def test_the_benchmark_of_lost_agents(capsys):
    """It waits for `restart_grace`, twice."""
    lost_agents.main(peers=2, seconds=6.0, grace="4.5s")

    printed = capsys.readouterr().out
    if "a right to unshare" in printed:
        pytest.skip("needs a network namespace")
    assert next(it for it in printed.splitlines() if "that stay" in it).split()[-3:-1] == [
        "20.0",
        "0.0",
    ]


@pytest.mark.soak
def test_the_benchmark_of_deaths(capsys):
    deaths.main(nodes=20, settle=0.5)

    printed = capsys.readouterr().out
    if "a right to unshare" in printed:
        pytest.skip("needs a network namespace")
    for program in ("agent", *deaths.DOORS):
        assert f"{program}: longest stall" in printed


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_the_benchmark_of_interfaces(capsys: pytest.CaptureFixture[str]) -> None:
    """It starts each door and each command, twice."""
    interfaces.main(size=20, seconds=0.001)

    printed = capsys.readouterr().out
    for interface, cases in catalog_cases.CASES.items():
        assert f"interfaces, {interface}" in printed
        assert all(it.name in printed for it in cases())


@pytest.mark.soak
@pytest.mark.usefixtures("node_environment")
def test_the_benchmark_of_browsers(capsys: pytest.CaptureFixture[str]) -> None:
    """It needs a real server, and finds all lists right."""
    for module in ("uvicorn", "websockets"):
        pytest.importorskip(module, reason=f"needs {module}: pip install --group doors")

    browsers.main(sockets=6, topics=4, each=2)

    printed = capsys.readouterr().out
    assert (printed.count(" 0 wrong lists"), printed.count("memory")) == (4, 2)
    assert "collector tuned" in printed


@pytest.mark.soak
def test_the_benchmark_beside_consul(capsys: pytest.CaptureFixture[str]) -> None:
    """Each row is measured, or names the program that it lacks. `growth` runs with it."""
    consul.main(consul.Load(sizes=(3,), samples=2, rounds=1, seconds=1, others=(20, 40)))

    printed = capsys.readouterr().out
    if "a right to unshare" in printed:
        pytest.skip("needs a network namespace")
    for figure in ("blocking query, 3 ", "health/service", "DNS queries", "PSS", "an instance"):
        assert figure in printed
    assert ("lead >=" in printed) != ("consul is not installed" in printed)


def test_the_help_describes_every_benchmark() -> None:
    """All benchmarks are named, those of this test among them; an unknown one is a mistake."""
    shown = CliRunner().invoke(main, ["--help"])
    assert set(TINY) <= set(names())
    assert all(f"\n  {name}\n" in shown.output for name in names())
    assert CliRunner().invoke(main, ["nonsense"]).exit_code == 2
    assert "not a case of busy" in CliRunner().invoke(main, ["busy", "--case", "calm"]).output


def test_the_median_of_several_runs() -> None:
    """It is a run that was measured, with its own floor and its own verdict."""
    first = len(report.figures)
    for seconds, floor in ((9, 9), (1_000, 500), (30, 3)):
        report.title("a run")
        report.row("alone", f"p50 {seconds:,} s", "-", report.at_most("time", seconds, 10))
        report.row("beside", f"{seconds} s", f"{floor} s", ratio=seconds / floor)

    report.medians(report.figures[first:])

    alone, beside = report.figures[-2:]
    assert (alone["measured"], alone["goals"]) == ("p50 30 s", {"time <= 10": False})
    assert (beside["measured"], beside["floor"]) == ("1000 s", "500 s")
