"""The program behind `discoctl sim`: `python -m discoagent.sim`."""

import argparse
import json
import statistics
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial

from discoagent.model import duration
from discoagent.sim.chaos import Report, run_seed
from discoagent.sim.datacenters import chaos as datacenters
from discoagent.sim.datacenters.profile import Failing
from discoagent.sim.profile import Profile

SEEDS = 100
DURATIONS = ("partition", "pause", "restart", "clog", "latency")
PROFILE = ("nodes", "services", "seconds", "loss", "duplicates", "churn", "skew", *DURATIONS)
PROGRESS_EVERY = 5.0  # seconds


def main(words: Sequence[str]) -> int:
    """Run the worlds that the command line requests; return the exit code, 1 if a check failed."""
    asked = _parser().parse_args(words)
    run, flags = _worlds(asked)
    alone = asked.seed is not None and asked.seeds is None
    log = print if alone and not (asked.quiet or asked.json) else None
    first = asked.seed or 0
    seeds = range(first, first + (1 if alone else asked.seeds or SEEDS))
    began, progress = time.monotonic(), _Progress()
    reports, failed = list[Report](), list[Report]()
    for seed in seeds:
        report = run(seed, echo=log, progress=None if log else progress.at)
        reports.append(report)
        if report.failure is not None:
            failed.append(report)
        if not alone:
            progress.say(f"{len(reports)} of {len(seeds)} seeds, {len(failed)} failed")
    figures = _figures(reports) | {"took_seconds": round(time.monotonic() - began, 3)}
    if asked.json:
        failures = [
            {"seed": it.seed, "failure": str(it.failure), "replay": _command(it.seed, flags)}
            for it in failed
        ]
        print(json.dumps({"seeds": len(reports), "failures": failures} | figures))
        return bool(failed)
    for report in failed:
        if not log:
            print(*report.tail, sep="\n")
        print(f"seed {report.seed} failed: {report.failure}")
        print(f"profile: {report.profile}")
        print(f"replay: {_command(report.seed, flags)}")
    print(f"{len(reports)} seeds, {len(failed)} failed")
    _print_figures(figures, agreed=len(failed) < len(reports))
    if alone:
        print(f"trace {reports[0].digest}")
    return bool(failed)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="python -m discoagent.sim", description=__doc__)
    parser.add_argument("--seed", type=int, help="run this world and print its log")
    parser.add_argument("--seeds", type=int, help=f"number of worlds, from --seed on ({SEEDS})")
    parser.add_argument(
        "--datacenters",
        type=Failing,
        choices=list(Failing),
        help="several datacenters, in each of which one gateway fails at a time, or all",
    )
    parser.add_argument("--nodes", type=int)
    parser.add_argument("--services", type=int, help="registrations of each node at the start")
    parser.add_argument("--seconds", type=float, help="duration of the faults")
    parser.add_argument("--loss", type=float, help="share of all messages, 0 to 1")
    parser.add_argument(
        "--partition", type=duration.parse, help="maximum duration of network splits"
    )
    parser.add_argument("--churn", type=float, help="changes of registrations a second")
    parser.add_argument("--pause", type=duration.parse, help="maximum time of a stopped agent")
    parser.add_argument(
        "--restart", type=duration.parse, help="maximum time until an ended agent returns"
    )
    parser.add_argument("--clog", type=duration.parse, help="maximum delay of messages")
    parser.add_argument("--latency", type=duration.parse, help="latency of the slowest message")
    parser.add_argument("--duplicates", type=float, help="share of all messages, 0 to 1")
    parser.add_argument("--skew", type=float, help="maximum drift of the clocks, 0 to 1")
    parser.add_argument("--quiet", action="store_true", help="print no log (with --seed)")
    parser.add_argument("--json", action="store_true", help="print the results as JSON")
    return parser


def _worlds(asked: argparse.Namespace) -> tuple[Callable[..., Report], list[str]]:
    """Return the function that runs a seed, and the flags that choose it."""
    given = {name: getattr(asked, name) for name in PROFILE if getattr(asked, name) is not None}
    if (failing := asked.datacenters) is not None:
        if given:
            _parser().error(f"--datacenters draws its own faults: leave out --{next(iter(given))}")
        return partial(datacenters.run_seed, failing=failing), [f"--datacenters {failing}"]
    unit = dict.fromkeys(DURATIONS, "s")
    flags = [f"--{name} {value:.12g}{unit.get(name, '')}" for name, value in given.items()]
    return partial(run_seed, profile=Profile.asked(**given) if given else None), flags


def _command(seed: int, flags: list[str]) -> str:
    """Return the command that repeats one world with its log."""
    return " ".join(["discoctl sim --seed", str(seed), *flags])


class _Progress:
    """Prints the progress on stderr now and then."""

    def __init__(self) -> None:
        self._printed = time.monotonic()

    def say(self, text: str) -> None:
        """Print the progress, unless a line was printed just before."""
        if time.monotonic() - self._printed > PROGRESS_EVERY:
            self._printed = time.monotonic()
            print(text, file=sys.stderr, flush=True)

    def at(self, virtual: float, steps: int) -> None:
        """Print the progress of one world."""
        self.say(f"{virtual:.1f} virtual s, {steps:,} steps")


def _figures(reports: list[Report]) -> dict[str, float]:
    """Return the results of some worlds. Times are in virtual seconds."""
    agreed = [it.agreement for it in reports if it.failure is None] or [0.0]
    node_seconds = sum(it.node_seconds for it in reports) or 1.0
    return {
        "virtual_seconds": round(sum(it.virtual_seconds for it in reports), 3),
        "steps": sum(it.steps for it in reports),
        "events": sum(it.events for it in reports),
        "agreed_after_median": round(statistics.median(agreed), 3),
        "agreed_after_most": round(max(agreed), 3),
        "messages_per_node_second": round(sum(it.messages for it in reports) / node_seconds, 3),
        "bytes_per_node_second": round(sum(it.bytes for it in reports) / node_seconds, 1),
    }


def _print_figures(it: dict[str, float], *, agreed: bool) -> None:
    print(f"{it['virtual_seconds']:,.0f} virtual s, {it['steps']:,} steps, {it['events']:,} events")
    if agreed:
        print(
            f"after the faults all agreed within {it['agreed_after_median']:.2f} s (median), "
            f"{it['agreed_after_most']:.2f} s (maximum)"
        )
    print(
        f"each node sent {it['messages_per_node_second']:.1f} messages and "
        f"{it['bytes_per_node_second'] / 1000:.2f} kB a second; a broadcast counts once for each "
        "receiver"
    )
    print(f"took {it['took_seconds']:.1f} s")


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
