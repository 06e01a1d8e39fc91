"""Steady changes from many hosts, with a cluster key: what they cost one agent.

The agent is a bystander, a host with topic watches, or a gateway, among real or synthetic hosts.
The floor of a cost is the baseline, and that of a delay is the same cluster without load. The last
case offers twice the rate that saturates the agent. `--case` selects cases.

Costs cover one commit period of 5 s, unless `--seconds` adds more; shorter runs skip the warm-up.
`bystander-10000`, `broadcasts` and `overload` run without the baseline. The senders of `broadcasts`
share the agent's cores, so the highest delivered rate is a lower bound of its capacity.

For `overload` the agent is slowed down, so that one generator can offer twice its limit: it runs at
`nice` 8 on one core beside a busy loop. The rate rises in steps of 30 % until the event loop has no
idle time, and then doubles. The case fails if the generator falls behind, if the watch shows a
removal or a reset, if peak memory grows by more than a tenth in the second half, or if the agent
does not agree with the hosts afterwards. `test_saturation.py` runs it as a soak.
"""

from collections.abc import Sequence
from typing import NamedTuple

from discoagent.agent.stored.persistence import COMMIT_INTERVAL
from discoagent.core.batching import PAUSE_MAX
from tests.benchmarks.kit import busy_costs, busy_listener, saturation
from tests.benchmarks.kit.busy_cluster import GATEWAY, WATCHER, Setup, busy_cluster
from tests.benchmarks.kit.busy_costs import Costs
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import Goal, at_least, at_most, quantile, row, title
from tests.benchmarks.kit.steady import BROADCAST, JOIN, REGISTRATION
from tests.releases.running import Code

PROBES = 40
BROADCASTERS = Setup(8, real=True, kind=BROADCAST)
BROADCAST_RATES, BROADCAST_SECONDS = (100, 300, 1_000, 3_000, 10_000), 2.0


class Case(NamedTuple):
    """A load in changes a second, and its goals."""

    setup: Setup
    rate: int
    disk_kb: int | None = None
    slowdown: int | None = None  # of a registration, beside its quiet time
    with_baseline: bool = True


STEADY = {
    "presence": Case(Setup(4, real=True), 100),
    "registrations": Case(Setup(4, real=True, kind=REGISTRATION), 3, disk_kb=10),
    "bystander-1000": Case(Setup(), 1_000, disk_kb=15),
    "bystander-3000": Case(Setup(), 3_000, slowdown=2),
    "bystander-10000": Case(Setup(), 10_000, with_baseline=False),  # too much without batching
    "instances": Case(Setup(instances=5_000), 1_000, disk_kb=15),
    "hosts-500": Case(Setup(500), 1_000),
    "watches": Case(Setup(role=WATCHER), 1_000),
    "gateway": Case(Setup(role=GATEWAY), 1_000),
}
CASES = (*STEADY, "broadcasts", "overload")


def main(
    *, cases: Sequence[str] = CASES, seconds: float | None = None, baseline: str | None = None
) -> None:
    """Measure, and print each figure beside its floor."""
    with codes(baseline) as each:
        for name in cases:
            if name == "overload":
                saturation.overload(seconds or saturation.SECONDS)
            elif name == "broadcasts":
                _broadcasts(each[0], seconds or BROADCAST_SECONDS)
            else:
                steady(name, STEADY[name], each, seconds or COMMIT_INTERVAL)


def steady(
    name: str, case: Case, each: Sequence[Code], seconds: float, probes: int = PROBES
) -> None:
    """Measure one case with each code. The second one is the baseline."""
    setup, found = case.setup, []
    hosts = f"{setup.hosts} {'real' if setup.real else 'synthetic'} hosts"
    title(f"busy, {name}: a {setup.role}, {case.rate:,} changes/s from {hosts}")
    for code in each if case.with_baseline else each[:1]:
        with busy_cluster(code, setup) as cluster:
            found.append(busy_costs.measure(cluster, setup.hosts, case.rate, seconds, probes))
    _print_costs(case, *found)
    _print_delays(case, *found)


def _print_costs(case: Case, today: Costs, earlier: Costs | None = None) -> None:
    def show(figure: str, field: str, unit: str, *goals: Goal) -> None:
        value, floor = getattr(today, field), getattr(earlier, field, None)
        beside = "-" if floor is None else f"{floor:,.1f}{unit}"
        row(figure, f"{value:,.1f}{unit}", beside, *goals, ratio=value / floor if floor else None)

    disk = []
    if case.disk_kb:
        disk.append(at_most("writes", today.disk_kb, case.disk_kb, " kB/s"))
    least = min(today.changes, (earlier or today).changes)
    show("changes", "changes", "/s", at_least("rate", least, 0.9 * case.rate, "/s"))
    show("pushes received", "pushes", "/s")
    show("share of a core", "cpu_percent", " %")
    show("written to disk", "disk_kb", " kB/s", *disk)
    show("memory", "memory_mib", " MiB")
    show("sync requests", "syncs", "/s", at_most("requests", today.syncs, 0))
    show("digest exchanges", "digests", "/s", at_most("exchanges", today.digests, 0))
    show("the generator's share of a core", "generator_percent", " %")


def _print_delays(case: Case, today: Costs, earlier: Costs | None = None) -> None:
    def slowdown(costs: Costs, kind: str) -> float:
        return quantile(costs.busy[kind], 0.5) / quantile(costs.quiet[kind], 0.5)

    def show(figure: str, costs: Costs, kind: str, *goals: Goal) -> None:
        both = _times(costs.busy[kind]), _times(costs.quiet[kind])
        row(figure, *both, *goals, ratio=slowdown(costs, kind))

    # Registrations are never held back, so they show the time in transit.
    held = (max(today.busy[JOIN]) - max(today.busy[REGISTRATION])) / 1000
    goals = {JOIN: [at_most("held back", held, PAUSE_MAX, " s")], REGISTRATION: []}
    if case.slowdown:
        ratio = slowdown(today, REGISTRATION)
        goals[REGISTRATION].append(at_most("p50", ratio, case.slowdown, "x quiet"))
    for kind, wanted in goals.items():
        show(f"delay of a {kind}", today, kind, *wanted)
        if earlier:
            show(f"delay of a {kind}, baseline", earlier, kind)


def _broadcasts(code: Code, seconds: float) -> None:
    title(f"busy, broadcasts: a listening host, messages from {BROADCASTERS.hosts} real hosts")
    with busy_cluster(code, BROADCASTERS) as cluster:
        steps = busy_listener.measure(cluster, BROADCAST_RATES, seconds)
    for rate, step in zip(BROADCAST_RATES, steps, strict=True):
        offered, each = f"{rate:,}/s offered", 10 * step.cpu_percent / step.delivered
        delivered = f"{step.delivered:,.0f}/s, {step.lost} lost"
        row(f"{offered}: delivered", delivered, "-", at_most("lost", step.lost, 0))
        row(f"{offered}: share of a core", f"{step.cpu_percent:.1f} %, {each:.2f} ms a message")
        row(f"{offered}: memory, disk", f"{step.memory_mib:.0f} MiB, {step.disk_kb:.1f} kB/s")
        row(f"{offered}: delay", _times(step.delays))


def _times(delays: Sequence[float]) -> str:
    return f"p50 {quantile(delays, 0.5):.2f}  max {max(delays):.1f} ms"
