"""The pytest plugin of `record.py`: it stores the time and the executed lines of each test."""

import os
import pickle
import re
import shutil
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from tests.changed import tracer

DIRECTORY = "DISCO_TEST_RECORDS"  # has the map `empty`, and gets a file *.tests of each process


@dataclass
class Trace:
    """The time and the lines of a test function with all its cases, or of a whole file."""

    seconds: float = 0.0
    setup_seconds: float = 0.0  # the longest; it may be that of a fixture that the file shares
    lines: set[int] = field(default_factory=set)  # offsets in the map

    def add(self, other):
        self.seconds += other.seconds
        self.setup_seconds = max(self.setup_seconds, other.setup_seconds)
        self.lines |= other.lines


class Recorder:
    """Records the tests of one process of pytest."""

    def __init__(self, directory):
        self._path = directory / str(os.getpid())
        shutil.copy(directory / "empty", self._path)
        os.environ[tracer.VARIABLE] = str(self._path)
        self._tracer = tracer.Tracer(self._path)
        self._tests, self._unusable = defaultdict(Trace), set()

    def pytest_runtest_logstart(self):
        self._tracer.take()

    def pytest_runtest_logreport(self, report):
        name = "::".join(report.nodeid.partition("[")[0].split("::")[:2])
        if report.failed:
            self._unusable.add(name)
        test = self._tests[name]
        if report.when == "setup":
            test.setup_seconds = max(test.setup_seconds, report.duration)
        test.seconds += report.duration
        if report.when == "teardown":
            test.lines.update(it.start() for it in re.finditer(b"\1", self._tracer.take()))

    def pytest_sessionfinish(self):
        usable = {name: it for name, it in self._tests.items() if name not in self._unusable}
        self._path.with_suffix(".tests").write_bytes(pickle.dumps(usable))


@pytest.hookimpl(trylast=True)
def pytest_configure(config):
    if hasattr(config, "workerinput") or not config.getoption("numprocesses", 0):
        config.pluginmanager.register(Recorder(Path(os.environ[DIRECTORY])))
