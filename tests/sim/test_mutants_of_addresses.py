"""Deliberate bugs in the rules for nodes that their peers do not reach where they advertise."""

from typing import Any

import pytest

from discoagent.core import greeter
from discoagent.core.effects import Disconnect, Effect
from discoagent.core.greeter import Greeter
from discoagent.core.handshake import Handshake
from discoagent.core.membership import Membership
from discoagent.core.peer import PRESENT
from discoagent.core.timing import Timing
from tests.core import test_handshake
from tests.core.vocabulary import A
from tests.sim import test_addresses
from tests.sim.mutation import Mutants

mutants = Mutants()


@mutants.caught_by(test_addresses.test_an_idle_host_that_gets_another_address)
def the_down_are_not_greeted_back(patch: pytest.MonkeyPatch) -> None:
    """A peer that is down and sends messages will greet when it wants to return."""
    patch.setattr(Greeter, "greet_if_hidden", lambda *_: [])


@mutants.caught_by(test_addresses.test_an_idle_host_that_gets_another_address)
def a_greeting_in_vain_is_kept_to_oneself(patch: pytest.MonkeyPatch) -> None:
    """A peer knows by itself whether it is reached."""
    patch.setattr(Greeter, "_notify_hidden_senders", lambda *_: [])


@mutants.caught_by(test_addresses.test_a_host_that_was_forgotten_gets_another_address)
def the_forgotten_are_not_notified(patch: pytest.MonkeyPatch) -> None:
    """Only a node that is still known can be notified."""

    def notice(members: Membership, replica: Any, now: float) -> Any:
        return original(members, replica, now) if replica.node in members.peers else None

    original = vars(greeter)["hidden_notice"]
    patch.setattr(greeter, "hidden_notice", notice)


@mutants.caught_by(test_addresses.test_a_wrong_address_is_advertised_for_good)
def an_answer_from_anywhere_will_do(patch: pytest.MonkeyPatch) -> None:
    """A peer that answers at any of its addresses is reached where it advertises itself."""

    def welcome(self: Handshake, welcome: Any, sender: Any, asked: Any, now: float) -> Any:
        return original(self, welcome, sender, asked._replace(target=welcome.endpoint), now)

    original = Handshake.on_welcome
    patch.setattr(Handshake, "on_welcome", welcome)


@mutants.caught_by(test_addresses.test_a_restarted_host_has_the_address_of_a_living_one)
def an_endpoint_belongs_to_one_node(patch: pytest.MonkeyPatch) -> None:
    """The link to an endpoint is closed when another node than the known one answers there."""

    def disconnect(self: Membership, endpoint: str) -> list[Effect]:
        there = self.peer_at(endpoint)
        return [Disconnect(endpoint)] if there is None or there.state in PRESENT else []

    patch.setattr(Membership, "disconnect", disconnect)


@mutants.caught_by(test_addresses.test_a_renamed_host)
def an_endpoint_belongs_to_one_name(patch: pytest.MonkeyPatch) -> None:
    """The connection to an endpoint is closed when any node that was there is down."""
    patch.setattr(Membership, "disconnect", lambda _, endpoint: [Disconnect(endpoint)])


@mutants.caught_by(
    lambda: test_handshake.TestBeingAnswered().test_a_peer_s_endpoint_where_another_one_answers(
        Handshake(Membership(A, "home", "a:1", Timing()))
    )
)
def a_wrong_answer_is_followed_by_a_question(patch: pytest.MonkeyPatch) -> None:
    """If another node answers, the known one is greeted again at once."""

    def welcome(self: Handshake, *rest: Any) -> Any:
        peer, effects = original(self, *rest)
        for endpoint, asked in list(self.greeter._pending_by_endpoint.items()):
            if not asked.number:
                del self.greeter._pending_by_endpoint[endpoint]
        return peer, effects

    original = Handshake.on_welcome
    patch.setattr(Handshake, "on_welcome", welcome)


@pytest.mark.parametrize("name", mutants.names())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)
