"""A sync whose answers all come after their timeout works between a release and today."""

from dataclasses import replace

import pytest

from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site, send_change

pytestmark = pytest.mark.releases

# The server sends each answer only when the newcomer has repeated its request.
LATE = """
import asyncio, os
from discoagent.mesh.transport import Transport

def answer(self, to, message, at_once=Transport.answer, asked=None):
    now = os.path.getsize({requests!r})
    if type(message).__name__ == "SyncChunk" and asked in (None, now):
        asyncio.get_running_loop().call_later(0.05, answer, self, to, message, at_once, now)
    else:
        at_once(self, to, message)

Transport.answer = answer
"""
# The server cannot count the retries: a newcomer drops them if it asked before it saw its link up.
COUNTING = """
from discoagent.agent.peers import discovery
from discoagent.mesh.transport import Transport

discovery.ALONE_AFTER = 3600  # only the sync makes it ready, however slow the handshake is

def send(self, endpoints, message, uncounted=Transport.send):
    if type(message).__name__ == "SyncRequest":
        with open({requests!r}, "ab") as file:
            file.write(b".")
    uncounted(self, endpoints, message)

Transport.send = send
"""


@pytest.mark.release_only
@pytest.mark.parametrize("slow", ["earlier", "today"])
def test_a_newcomer_becomes_ready_by_late_answers(code_of, slow):
    server, newcomer = [code_of(PREVIOUS), TODAY][:: 1 if slow == "earlier" else -1]
    with Site(keyed=True) as site:
        (requests := site.directory / "requests").touch()
        late, counting = (it.format(requests=str(requests)) for it in (LATE, COUNTING))
        a = site.host("a").start(replace(server, prelude=late))
        name = send_change(a, "web", [a])
        b = site.host("b").start(replace(newcomer, prelude=counting), "--join", a.bind)

        assert b.names() == {name}
        assert requests.stat().st_size > 1
        assert (a.dropped(), b.dropped()) == ({}, {})
