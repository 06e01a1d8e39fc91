"""A leak is reported at the test that caused it."""

import re
import sys

from tests.processes import Running

TESTS = """
import gc, socket, weakref, zmq

def test_leaves_garbage_without_a_descriptor():
    global garbage
    gc.disable()
    def cycle(): pass
    cycle.itself, garbage = cycle, weakref.ref(cycle)

def test_that_caused_no_collection():
    assert garbage() is not None

def test_leaks():
    cycle = [socket.socket()]
    cycle.append(cycle)

def test_fails_before_it_closes():
    opened, dealer = socket.socket(), zmq.Context().socket(zmq.DEALER)
    assert opened.fileno() < 0

def test_innocent():
    gc.collect()
"""


def test_a_leaked_socket_fails_its_own_test_only(tmp_path):
    (tmp_path / "test_it.py").write_text(TESTS)
    # As in this suite. With `-p`, its hooks would run within pytest's capture.
    (tmp_path / "conftest.py").write_text('pytest_plugins = ["tests.leaks"]')
    options = ["-p", "no:cacheprovider", "-W", "error", "-rfE", str(tmp_path)]

    with Running(
        [sys.executable, "-m", "pytest", *options],
        {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""},
    ) as run:
        assert run.code() == 1

    output = "\n".join(run.lines)
    assert re.findall(r"^(FAILED|ERROR) \S*::(\w+)", output, re.MULTILINE) == [
        ("FAILED", "test_fails_before_it_closes"),
        ("ERROR", "test_leaks"),
    ]
    assert "unclosed <socket.socket" in output
