"""Reads the answers to registrations."""

from collections.abc import Sequence

from discoagent.client.registration.held import HeldRegistration
from discoagent.client.session import CallOutcome
from discoagent.client.specs import LifetimeSpec


def answered(
    specs: Sequence[LifetimeSpec],
    incarnation: int,
    asked: float,
    place: int,
    outcome: CallOutcome,
    *,
    hold: bool,
) -> HeldRegistration:
    """Return the registration that the `call_or_error` of one of these has made."""
    row, adopted = outcome.value
    return HeldRegistration(specs[place], row, incarnation, asked, hold=hold, repeats=adopted)
