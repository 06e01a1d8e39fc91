"""A host that serves presence: it owns metas, and has topic watches that come and go.

The cases are steady load among busy hosts, the kill of the web process, a restart of the agent, a
lookup by key, a host that goes down, and a bystander of a calm cluster. `--case` selects them. The
floor is the baseline, and goals that are ratios apply to a baseline of 0.9.0.

A stall is the CPU time of the event loop while one `ping` waits; a separate process pings every 5
ms. The CPU times of `deployment`, `restart` and `host-down` include these pings. `--seconds` is the
duration of `steady` and `calm`, and otherwise the time between the setup and the event. Short runs
can miss rare disk writes. The baseline replaces only the agents: the web process speaks the local
API directly, and resumes as the library does. `lookup` uses the current library.

`deployment` and `host-down` have three real agents: the owner, a watcher of all topics, and a
bystander. In `host-down` the owner's agent is frozen, with `restart_grace = 0`, and later returns.
`steady` measures its stall after its other costs. The writes of a single event include only the
commits that fall within it.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from discoagent.agent.stored.persistence import COMMIT_INTERVAL
from tests.benchmarks.kit import web_cases
from tests.benchmarks.kit.release import codes
from tests.benchmarks.kit.report import Goal, at_least, at_most, row, title
from tests.benchmarks.kit.web_cases import BUSY_RATE, CALM_RATE, Figures, Size
from tests.releases.running import Code


class Case(NamedTuple):
    """A measurement, and the goals of its figures. A maximum may name another figure."""

    title: str
    measure: Callable[[Code, Size], Figures]
    size: Size
    ratios: Mapping[str, float] = {}
    maxima: Mapping[str, float | str] = {}
    minima: Mapping[str, float] = {}


CASES = {
    "steady": Case(
        "{metas:,} metas among {hosts} busy hosts",
        web_cases.steady,
        Size(2_000, 50, 4 * COMMIT_INTERVAL),
        ratios={"written to disk": 1 / 5},
        maxima={"written to disk": 30},
        minima={"changes": BUSY_RATE},
    ),
    "deployment": Case(
        "a process with {metas:,} metas is killed",
        web_cases.deployment,
        Size(20_000),
        ratios={"owner: longest stall": 1 / 3},
        minima={"removals with their cause": 100},
    ),
    "restart": Case(
        "an agent with {metas:,} metas restarts among {hosts} busy hosts",
        web_cases.restart,
        Size(2_000, 24),
        ratios={"sent to the watches": 1 / 6, "CPU time of resuming": 0.6},
    ),
    "lookup": Case(
        "a topic of {metas:,} metas",
        web_cases.lookup,
        Size(50_000),
        ratios={"one key: CPU time": 1 / 50, "a count: CPU time": 1 / 5},
        maxima={"the first lookup: longest stall": "a list: longest stall"},
    ),
    "host-down": Case(
        "a host with {metas:,} metas goes down",
        web_cases.host_down,
        Size(20_000),
        maxima={"watcher: longest stall": 250, "bystander: longest stall": 250},
    ),
    "calm": Case(
        "a bystander of {hosts} calm hosts; the baseline has topic watches",
        web_cases.calm,
        Size(0, 4, 4 * COMMIT_INTERVAL),
        ratios={"written to disk": 1},
        minima={"changes": 0.9 * CALM_RATE},
    ),
}


def main(
    *, cases: Sequence[str] = (*CASES,), seconds: float | None = None, baseline: str | None = None
) -> None:
    """Measure, and print each figure beside its floor."""
    with codes(baseline) as each:
        for name in cases:
            size = CASES[name].size
            compare(name, size._replace(seconds=seconds or size.seconds), each)


def compare(name: str, size: Size, each: Sequence[Code]) -> None:
    """Measure one case with each code. The second one is the baseline."""
    case = CASES[name]
    title(f"web_host, {name}: {case.title.format(**size._asdict())}")
    today, *earlier = (case.measure(code, size) for code in each)
    for figure, (value, unit) in today.items():
        floor = earlier[0][figure][0] if earlier else None
        ratio = float(f"{value / floor:.3g}") if floor else None  # further digits are timer noise
        beside = "-" if floor is None else f"{floor:,.1f} {unit}"
        row(
            figure, f"{value:,.1f} {unit}", beside, *_goals(case, figure, today, ratio), ratio=ratio
        )


def _goals(case: Case, figure: str, today: Figures, ratio: float | None) -> list[Goal]:
    (value, unit), goals = today[figure], []
    if ratio is not None and figure in case.ratios:
        goals.append(at_most("ratio", ratio, round(case.ratios[figure], 3)))
    if (maximum := case.maxima.get(figure)) is not None:
        bound = today[maximum][0] if isinstance(maximum, str) else maximum
        goals.append(at_most("measured", value, bound, f" {unit}"))
    if figure in case.minima:
        goals.append(at_least("measured", value, case.minima[figure], f" {unit}"))
    return goals
