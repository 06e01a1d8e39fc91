"""Which of two agents with the same name and node key ends. `tests/sim` runs whole clusters."""

import pytest

from discoagent.core.effects import NameConflict
from discoagent.core.entry import ReplicaId
from discoagent.core.handshake import Handshake
from discoagent.core.membership import Membership
from discoagent.core.messages import Hello
from discoagent.core.timing import Timing

OWN, OLDER, NEWER = ReplicaId("a", 2), ReplicaId("a", 1), ReplicaId("a", 3)


@pytest.mark.parametrize(
    ("has_joined", "clone", "clone_has_joined", "ends"),
    [
        (True, OLDER, True, False),
        (True, NEWER, True, True),
        (True, OLDER, False, False),
        (True, NEWER, False, False),
        (False, OLDER, True, True),
        (False, NEWER, True, True),
        (False, OLDER, False, False),
        (False, NEWER, False, False),
    ],
)
def test_a_refusal_ends_the_agent_at_once_only_if_its_clone_has_the_better_claim(
    has_joined, clone, clone_has_joined, ends
):
    handshake = Handshake(Membership(OWN, "home", "a:1", Timing()))
    handshake.greeter.has_joined = has_joined
    hello = Hello(1, "home", "clone:1", (1, 1), set_digest=int(clone_has_joined))

    handshake.name_conflicts.on_clone_hello(hello, clone, 1.0)

    conflict = handshake.name_conflicts.conflict_with_namesake(clone, "clone:1", "in use")
    assert conflict == (NameConflict("in use") if ends else None)
