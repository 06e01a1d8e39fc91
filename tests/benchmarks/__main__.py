"""`python -m tests.benchmarks NAME...`: run the benchmarks of these modules, one after another."""

import compileall
import importlib
import json
import signal
from pathlib import Path
from types import FrameType

import click

import discoagent
from tests.benchmarks import (
    browsers,
    busy,
    interfaces,
    links,
    mesh,
    stalls,
    web_host,
)
from tests.benchmarks.kit import report
from tests.benchmarks.kit.keyed_mesh import AGENTS_MAX

SECONDS_MAX = 3_600  # for each benchmark, except `soak`
CASES = {
    "browsers": browsers.CASES,
    "busy": busy.CASES,
    "interfaces": interfaces.CASES,
    "links": tuple(links.CASES),
    "stalls": stalls.CASES,
    "web_host": tuple(web_host.CASES),
}
OPTIONS = {
    "ageing": ("full_tables", "ages"),
    "busy": ("cases", "seconds", "baseline"),
    "web_host": ("cases", "seconds", "baseline"),
    "interfaces": ("cases", "seconds", "baseline"),
    "links": ("cases", "seconds"),
    "soak": ("minutes", "seed"),
    "mesh": ("agents", "factor", "baseline"),
    "deaths": ("baseline",),
    "overload": ("baseline",),
    "scale": ("baseline",),
    "stalls": ("cases", "seconds"),
    "wave": ("agents", "factor", "baseline"),
    "browsers": ("authorize", "cases", "seconds", "baseline"),
}


def names() -> list[str]:
    """Return the names of all benchmarks."""
    return sorted(
        path.stem
        for path in Path(__file__).parent.glob("[a-z]*.py")
        if not path.stem.startswith("test_")
    )


def descriptions() -> str:
    """Return the description of each benchmark, in its own words."""
    paragraphs = []
    for name in names():
        words = importlib.import_module(f"tests.benchmarks.{name}").__doc__ or ""
        first, *rest = words.strip().split("\n\n")
        paragraphs += [f"{name}\n{first}", *(f"    {text}" for text in rest)]
    # To click, a paragraph that begins with \b is not to be wrapped again.
    return "\n\n".join("\b\n" + text.replace("\n", "\n    ") for text in paragraphs)


@click.command(epilog=descriptions(), context_settings={"max_content_width": 110})
@click.argument("wanted", metavar="NAME...", nargs=-1, required=True, type=click.Choice(names()))
@click.option("--json", "file", type=click.Path(path_type=Path), help="Also write all figures.")
@click.option("--minutes", type=float, default=2.0, show_default=True, help="Duration of `soak`.")
@click.option("--seed", type=int, help="Seed of the faults of `soak`.")
@click.option(
    "--agents",
    type=click.IntRange(3, AGENTS_MAX),
    default=mesh.AGENTS,
    show_default=True,
    help="Size of `mesh` and `wave`.",
)
@click.option(
    "--factor",
    type=click.FloatRange(1),
    default=mesh.FACTOR,
    show_default=True,
    help="By which `mesh` and `wave` lengthen every time in [timing].",
)
@click.option(
    "--authorize",
    type=click.Choice(browsers.AUTHORIZE),
    multiple=True,
    default=browsers.AUTHORIZE,
    help="The servers of `browsers`; by default all.",
)
@click.option(
    "--baseline",
    metavar="COMMIT",
    help=f"Run this commit too: {', '.join(it for it in OPTIONS if 'baseline' in OPTIONS[it])}.",
)
@click.option(
    "--case",
    "cases",
    type=click.Choice([case for cases in CASES.values() for case in cases]),
    multiple=True,
    help="The cases of a benchmark that has several; by default all.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(0, min_open=True),
    help="Duration of each measurement of a benchmark that has cases.",
)
@click.option("--full-tables", is_flag=True, help="Run `ageing` with the real bounds.")
@click.option("--ages", type=click.IntRange(2), help="Rounds of churn in `ageing`; by default 10.")
@click.option("--runs", type=click.IntRange(1), default=1, help="Repeat each, and print medians.")
def main(
    wanted: tuple[str, ...], file: Path | None, runs: int, cases: tuple[str, ...], **options: object
) -> None:
    """Measure discoagent. Each figure stands beside its floor from the same run, if it has one."""
    if unknown := set(cases).difference(*(CASES.get(name, ()) for name in wanted)):
        raise click.UsageError(f"{min(unknown)} is not a case of {' or '.join(wanted)}")
    for package in (discoagent.__path__[0], Path(__file__).parents[1]):
        compileall.compile_dir(package, quiet=2)  # as an installer does
    signal.signal(signal.SIGALRM, _over)
    for number in (signal.SIGTERM, signal.SIGHUP):  # so that no agent is left behind
        signal.signal(number, signal.default_int_handler)
    for name in wanted:
        machine = report.Machine()
        signal.alarm(runs * SECONDS_MAX if name != "soak" else 0)
        first = len(report.figures)
        run = importlib.import_module(f"tests.benchmarks.{name}").main
        options["cases"] = [it for it in CASES.get(name, ()) if it in cases or not cases]
        for _ in range(runs):
            run(**({it: options[it] for it in OPTIONS.get(name, ())}))
        signal.alarm(0)
        if runs > 1:
            report.medians(report.figures[first:])
        print(machine.note(), flush=True)
        if file is not None:
            file.write_text(json.dumps(report.figures, indent=2) + "\n")


def _over(number: int, frame: FrameType | None) -> None:
    raise TimeoutError(f"a benchmark takes at most {SECONDS_MAX} s")


if __name__ == "__main__":
    main()
