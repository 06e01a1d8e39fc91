"""Destructors may close a client and its handles while the interpreter exits."""

import pytest

from discoagent import Disco
from tests.client.test_forks import lines_of
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

PROGRAM = """
class Owner:
    def __init__(self):
        self.disco = Disco(sys.argv[1], timeout=30)
        self.watch = self.disco.watch("exiting")
        self.track = self.disco.track("exiting", "alice")
        self.handle = self.disco.register("exiting")

    def __del__(self, is_finalizing=sys.is_finalizing, write=os.write):
        for name in {names}:
            getattr(self, name).close()
        write(1, b"closed at exit" if is_finalizing() else b"too early")

owner = Owner()
"""


@pytest.mark.parametrize("names", [["disco"], ["watch", "track", "handle", "disco"]], ids=len)
def test_close_returns_quietly(agent, names):
    assert lines_of(agent, PROGRAM.format(names=names)) == ["closed at exit"]

    with Disco(agent.socket, timeout=DEADLINE) as disco:
        wait_until(lambda: not disco.list("exiting") and not disco.presence("exiting"))
