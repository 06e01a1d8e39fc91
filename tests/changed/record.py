"""`python -m tests.changed.record` writes `table.txt`, the tests that `pytest --changed` runs.

It runs the quick and the slow tests of the landing run, and records the lines that each executes,
also in child processes. Then it chooses for each source file, and for each of its functions, the
tests that reach most of its lines in the least time.
"""

import ast
import marshal
import os
import pickle
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from dataclasses import replace
from pathlib import Path

import pytest

from tests.changed import tracer
from tests.changed.functions import functions
from tests.changed.plugin import TABLE
from tests.changed.recorder import DIRECTORY, Trace
from tests.house.project import ROOT, python_files, shown

# Times are those of the recording, whose workers share the cores. Alone, a test takes about half.
BUDGET_SECONDS = 2.0  # for one source file or function
# A function may take longer to give a line this many tests: one often executes it without a check.
REPEATS, REPEATS_SECONDS = 3, 12.0
WHOLE_FILE_SECONDS = 0.6  # a cheaper test file runs whole: it asserts more than its lines show
IMPORT_SECONDS = 0.15  # of a test file
TESTS_MAX = 16
REPEAT_WORTH = 0.5  # of a line that a further test reaches, which may assert something else
SIGN_WORTH = 3  # a factor for each sign that a test is about the source file


def record(sources, directory, *arguments):
    """Run pytest. Return the tests by name, and the offsets of each source file's lines."""
    layout, size = {}, 0
    for path in sources:
        length = len(path.read_bytes().splitlines()) + 1
        layout[str(path)], size = (size, length), size + length
    (directory / tracer.LAYOUT).write_bytes(marshal.dumps(layout))
    (directory / "empty").write_bytes(bytes(size))
    shutil.copy(tracer.__file__, directory / "sitecustomize.py")
    argv = [sys.executable, "-m", "pytest", "-q", "-p", "tests.changed.recorder", *arguments]
    variables = {DIRECTORY: str(directory), "PYTHONPATH": str(directory)}
    code = subprocess.run(argv, cwd=ROOT, env=os.environ | variables, check=False).returncode
    if code not in (pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED):  # those are left out
        sys.exit("the tests have not run to their end, so the table stays as it is")
    tests = {}
    for path in directory.glob("*.tests"):
        tests |= pickle.loads(path.read_bytes())
    return tests, {Path(path): range(at, at + length) for path, (at, length) in layout.items()}


def candidates(tests):
    """Return the cheap files, and the functions of the others with their file's longest setup."""
    files = defaultdict(Trace)
    for name, test in tests.items():
        files[name.partition("::")[0]].add(test)
    found = {name: it for name, it in files.items() if it.seconds <= WHOLE_FILE_SECONDS}
    for name, test in tests.items():
        if (file := name.partition("::")[0]) not in found:
            found[name] = Trace(
                test.seconds - test.setup_seconds, files[file].setup_seconds, test.lines
            )
    return found


def choose(source, lines, tests, seconds_max=BUDGET_SECONDS):
    """Return the names of the best tests for these lines of a source file.

    A test that is about the file asserts more of what it executes there. So it counts more if it is
    in the file's folder, and if its name has the file's.
    """
    folder, topic = Path("tests", *source.parts[1:-1]), source.stem.strip("_").removesuffix("s")
    beside = f"{folder}/test_"
    reach = {name: common for name, it in tests.items() if (common := it.lines & lines)}
    chosen, files, reached, spent = [], set(), Counter(), 0.0

    def cost(name):
        test, is_loaded = tests[name], name.partition("::")[0] in files
        return test.seconds + (0.01 if is_loaded else IMPORT_SECONDS + test.setup_seconds)

    def worth(name):
        gain = sum(REPEAT_WORTH ** reached[it] for it in reach[name]) / cost(name)
        signs = name.startswith(beside) + (topic in name)
        return gain * SIGN_WORTH**signs

    def fits(name):
        is_needed = any(reached[it] < REPEATS for it in reach[name])
        return spent + cost(name) <= (seconds_max if is_needed else BUDGET_SECONDS)

    alike = defaultdict(list)  # thousands of tests may reach the same lines
    for name in sorted(reach, key=lambda it: (-worth(it), it)):
        alike[frozenset(reach[name])].append(name)
    best_ones = [name for names in alike.values() for name in names[: 2 * TESTS_MAX]]
    while len(chosen) < TESTS_MAX:
        fitting = [it for it in best_ones if it not in chosen and (not chosen or fits(it))]
        if not fitting:
            break
        best = max(sorted(fitting), key=worth)
        spent += cost(best)
        chosen.append(best)
        files.add(best.partition("::")[0])
        reached.update(reach[best])
    return sorted(chosen)


def table(tests, offsets):
    """Return the text of the table."""
    rows, units = [], candidates(tests)
    for path, own in offsets.items():
        source, parts = Path(shown(path)), {shown(path): set(own)}
        for name, nodes in functions(ast.parse(path.read_bytes())).items():
            parts[f" {name}"] = {at for it in nodes for at in own[it.lineno : it.end_lineno + 1]}
        here = {
            name: replace(it, lines=common)
            for name, it in units.items()
            if (common := it.lines & parts[shown(path)])
        }
        for name, lines in parts.items():
            seconds_max = REPEATS_SECONDS if name.startswith(" ") else 2 * BUDGET_SECONDS
            if chosen := choose(source, lines, here, seconds_max):
                rows.append((name, chosen))
    numbers = {it: str(n) for n, it in enumerate(sorted({it for _, row in rows for it in row}))}
    lines = [*numbers, *(" ".join([name, *map(numbers.get, row)]) for name, row in rows)]
    return "".join(f"{it}\n" for it in lines)


def main():
    with tempfile.TemporaryDirectory() as directory:
        tests, offsets = record(python_files("discoagent"), Path(directory), "--landing", "tests")
    if not tests:
        sys.exit("no test has passed, so the table stays as it is")
    (ROOT / TABLE).write_text(table(tests, offsets), encoding="utf-8")


if __name__ == "__main__":
    main()
