"""A pytest plugin: a run such as `-m lab` leaves out the soak, and loads only its own files.

Each worker would otherwise spend seconds on importing tests that it then deselects. The plugin also
gives the most CPU-intensive files to a single worker.
"""

import functools
import re
from pathlib import Path

import pytest
from xdist.scheduler import LoadScopeScheduling

from tests.machines.probes import usable_cores

MARKS = ("doors", "lab", "mutants", "releases", "root")
OWN_RUNS = ("doors", "lab", "mutants", "releases", "soak")  # the default run leaves these out
# The clients of one of these files take most of two cores. Several files at once starve their own
# clients, and the browsers of other tests.
SERIAL = "tests/doors/xds/clients/"
BOOTING = ("test_service", "test_installing")  # how the lab's files with systemd begin


@functools.cache
def names(path: Path, mark: str) -> bool:
    """Does the file have the mark in its text or in its name?"""
    return mark in path.stem or f"mark.{mark}" in path.read_text(encoding="utf-8")


def boots(path: Path) -> bool:
    """Do the hosts of this file of the lab run systemd?"""
    return path.name.startswith(BOOTING)


def required_marks(expression: str) -> list[str]:
    """Return marks of which each selected test has one, for `MARK and not ... or MARK ...`."""
    terms = [re.fullmatch(r"(\w+)( and not \w+)*", it) for it in expression.split(" or ")]
    return [it[1] for it in terms] if all(it and it[1] in MARKS for it in terms) else []


def pytest_configure(config: pytest.Config) -> None:
    """Let one case of a test belong to the soak, although its whole file has another mark."""
    if config.option.markexpr in MARKS:
        config.option.markexpr += " and not soak"


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    marks = required_marks(config.option.markexpr)
    if marks and collection_path.match("test_*.py"):
        return not any(names(collection_path, it) for it in marks) or None
    return None


def pytest_itemcollected(item: pytest.Item) -> None:
    """Stop a run that loads all files for a test that its own run would not find."""
    for mark in item.iter_markers():
        if mark.name in MARKS and not names(item.path, mark.name):
            raise pytest.UsageError(
                f"`-m {mark.name}` would miss {item.nodeid}: write `mark.{mark.name}` in its file"
            )


def _mostly_waits(scope: str) -> bool:
    return scope.startswith("tests/lab/") and not boots(Path(scope))


class Scheduler(LoadScopeScheduling):
    """Treats the files below `SERIAL` as one unit of work, and spreads the lab's load.

    A host with systemd needs a whole core, while the other hosts mostly wait. So the workers beyond
    the number of cores take those others first.
    """

    def _assign_work_unit(self, node):
        if self.nodes.index(node) >= usable_cores():
            scope = next(filter(_mostly_waits, self.workqueue), next(iter(self.workqueue)))
            self.workqueue.move_to_end(scope, last=False)
        super()._assign_work_unit(node)

    def _split_scope(self, nodeid):
        return SERIAL if nodeid.startswith(SERIAL) else super()._split_scope(nodeid)


def pytest_xdist_make_scheduler(config, log):
    return Scheduler(config, log) if config.option.dist == "loadscope" else None


def pytest_collection_modifyitems(items):
    """Start the long serial unit first, so that the run does not end with it alone."""
    items.sort(key=lambda it: not it.nodeid.startswith(SERIAL))
