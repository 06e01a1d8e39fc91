"""Each socket's lists and messages agree with a model, under random steps and faults.

Nothing is lost without `missed`, and a clean restart causes neither `missed` nor a presence event.
A failure prints the seed, the steps, and the cause of each `missed`.
"""

import pytest

from discoagent.client._async import multiplexing
from discoagent.phoenix import hub, session
from discoagent.phoenix.relays import Relay
from tests.adapters.phoenix_model import HOME, PEER
from tests.adapters.phoenix_world import World, world_of
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

FAULTS = [
    (World.calm,),
    (World.last_pushes,),
    (World.flood,),
    (World.block_server,),
    (World.stall, HOME),
    (World.stall, PEER),
    (World.kill, HOME),
    (World.kill, PEER),
    (World.restart, HOME),
    (World.restart, PEER),
    (World.quiet_restart, HOME),
    (World.partition,),
]


def note_causes(monkeypatch, world):
    """The frame for browsers has no cause."""
    encoded = Relay._encoded

    def noting(relay, message):
        if message.kind == "missed":
            world.note(f"  missed in {message.topic}: {message.cause}, node {message.node}")
        return encoded(relay, message)

    monkeypatch.setattr(Relay, "_encoded", noting)


@pytest.mark.timeout(20 * DEADLINE)
@pytest.mark.parametrize(
    ("seed", "repeats"), [(0, 1), *(in_soak(it, 1) for it in range(1, 11)), in_soak(11, 5)]
)
async def test_sockets_agree_with_the_model(monkeypatch, seed, repeats):
    print(f"seed {seed}")
    monkeypatch.setattr(multiplexing, "NAMES_MAX", 3)  # so that resuming takes several requests
    monkeypatch.setattr(session, "LAST_PUSHES_SECONDS", DEADLINE)
    monkeypatch.setattr(session, "UNREAD_FRAME_SECONDS", DEADLINE)  # no frame is buffered here
    monkeypatch.setattr(hub, "AGENT_WAIT_SECONDS", 2 * DEADLINE)  # joins wait for a whole restart
    async with world_of(seed) as world:
        note_causes(monkeypatch, world)
        faults = FAULTS * repeats
        world.luck.shuffle(faults)
        for fault in faults:
            await world.play(*fault)
        await world.finish()
