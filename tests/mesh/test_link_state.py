"""A real link walks each row of the table of transitions. The test plays libzmq's events."""

import asyncio

import pytest

from discoagent.core.effects import DialOutcome
from discoagent.endpoints import Endpoint
from discoagent.mesh import host_name, screening
from discoagent.mesh.link_state import TRANSITIONS, LinkState, Trigger
from discoagent.mesh.links import Link
from discoagent.mesh.screening import Screen
from discoagent.mesh.sockets import LINK_DOWN, LINK_UP
from tests.mesh.peers import Peer, peers
from tests.ports import free_port
from tests.waiting import DEADLINE, until

CONNECTING, UP, LOST, RESTING = LinkState
# For each row: the steps that lead to its state, the step that is its trigger, and the result.
WALKS = {
    (CONNECTING, Trigger.ESTABLISHED): ("resolve admit", "establish", UP),
    (CONNECTING, Trigger.SCREENING_FAILED): ("resolve", "reject", LOST),
    (CONNECTING, Trigger.REST): ("resolve", "refuse_a_dial", RESTING),
    (UP, Trigger.ENDED): ("resolve admit establish", "end", LOST),
    (LOST, Trigger.ESTABLISHED): ("resolve admit establish end", "establish", UP),
    (LOST, Trigger.SCREENING_PASSED): ("resolve reject", "admit", CONNECTING),
    (LOST, Trigger.REDIAL): ("resolve reject", "redial", CONNECTING),
    (LOST, Trigger.REST): ("resolve reject", "rest", RESTING),
    (RESTING, Trigger.REDIAL): ("rest", "wake", CONNECTING),
    (RESTING, Trigger.ATTEMPT): ("rest", "resolve", LOST),
}


class Walk:
    """The link to a host name, whose lookup and screenings wait for a step."""

    def __init__(self, transport, monkeypatch):
        self._address = Endpoint("127.0.0.1", free_port())
        self._resolved, self._verdicts = asyncio.Event(), asyncio.Queue()
        self._play = Link._on_event
        monkeypatch.setattr(Link, "_on_event", lambda *_: None)
        monkeypatch.setattr(Screen, "verify", self._verify)
        monkeypatch.setattr(screening, "BACKOFF_MIN", 0)
        monkeypatch.setattr(host_name, "resolve", self._look_up)
        monkeypatch.setattr(host_name, "LOOKUP_INTERVAL", 2 * DEADLINE)
        name = f"peer.invalid:{self._address.port}"
        transport.connect(name)
        self.link = transport._links[name]

    async def _look_up(self, _):
        await self._resolved.wait()
        self._resolved.clear()
        return [self._address]

    async def _verify(self, port, _seconds):
        if port != self._address:
            await asyncio.Event().wait()
        is_accepted = await self._verdicts.get()
        self._verdicts.task_done()
        if not is_accepted:
            raise ConnectionRefusedError

    async def step(self, name):
        match name:
            case "resolve":
                self._resolved.set()
                await until(lambda: self.link.address)
            case "admit" | "reject":
                self._verdicts.put_nowait(name == "admit")
                await self._verdicts.join()
            case "establish" | "end":
                self._play(self.link, LINK_UP if name == "establish" else LINK_DOWN, 0, "")
            case "refuse_a_dial":
                self.link.dialled(DialOutcome.REFUSED)
            case _:
                getattr(self.link, name)()


def test_each_row_has_a_walk():
    assert {row: result for row, (*_, result) in WALKS.items()} == TRANSITIONS


@pytest.mark.parametrize("row", WALKS, ids=lambda it: f"{it[0].name}-{it[1].name}")
async def test_a_row(row, monkeypatch):
    steps, trigger, result = WALKS[row]
    with peers(Peer("a", screen=Screen(is_required=True))) as (a,):
        walk = Walk(a.transport, monkeypatch)
        for step in steps.split():
            await walk.step(step)
        assert walk.link._state is row[0]

        await walk.step(trigger)

        assert walk.link._state is result
        assert (walk.link.up, walk.link.lost) == (result is UP, result in (LOST, RESTING))
