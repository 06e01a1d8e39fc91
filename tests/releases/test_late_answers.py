"""A sync whose answers all come after their timeout works between a release and today."""

from dataclasses import replace

import pytest

from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site, send_change

pytestmark = pytest.mark.releases

LATE = """
import asyncio
from discoagent.mesh.transport import Transport

def answer(self, to, message, at_once=Transport.answer):
    if type(message).__name__ == "SyncChunk":
        asyncio.get_running_loop().call_later(3, at_once, self, to, message)
    else:
        at_once(self, to, message)

Transport.answer = answer
"""
# The server cannot count the retries: a newcomer drops them if it asked before it saw its link up.
COUNTING = """
from discoagent.mesh.transport import Transport

def send(self, endpoints, message, uncounted=Transport.send):
    self.counters["asked", "sync"] += type(message).__name__ == "SyncRequest"
    uncounted(self, endpoints, message)

Transport.send = send
"""


@pytest.mark.parametrize("slow", ["earlier", "today"])
def test_a_newcomer_becomes_ready_by_late_answers(code_of, slow):
    server, newcomer = [code_of(PREVIOUS), TODAY][:: 1 if slow == "earlier" else -1]
    with Site(keyed=True) as site:
        a = site.host("a").start(replace(server, prelude=LATE))
        name = send_change(a, "web", [a])
        b = site.host("b").start(replace(newcomer, prelude=COUNTING), "--join", a.bind)

        assert b.names() == {name}
        assert b.ask("status")["counters"]["mesh.asked.sync"] > 1
        assert (a.dropped(), b.dropped()) == ({}, {})
