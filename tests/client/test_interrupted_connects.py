"""A signal arrives while a client waits for room in the agent's backlog."""

import socket
import subprocess
import sys

import pytest

from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

PROGRAM = """
import signal, sys
from discoagent import Disco, DiscoError
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
try:
    Disco(sys.argv[1], timeout=0.05).ping()
except DiscoError as error:
    print(error)
signal.setitimer(signal.ITIMER_REAL, 0)
"""


def test_the_wait_goes_on_until_the_timeout(path):
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as first:
        listener.bind(path)
        listener.listen(0)
        first.connect(path)

        said = subprocess.check_output([sys.executable, "-c", PROGRAM, path], timeout=DEADLINE)

    assert b"accepts no connections" in said
