"""Turns the agent's answers to `register` and `track` into records, also after a timeout."""

from collections.abc import Sequence
from dataclasses import replace

from discoagent.client.registration.drafts import draft_or_error
from discoagent.client.registration.held import NO_INCARNATION, HeldRegistration
from discoagent.client.registration.succession import claim_late
from discoagent.client.session import CallOutcome
from discoagent.client.specs import LifetimeSpec, MetaSpec
from discoagent.errors import AgentUnavailable, DiscoError


class Attempt:
    """One pipeline of registrations, sent to one incarnation of the agent on the socket `path`."""

    def __init__(
        self, specs: Sequence[LifetimeSpec], path: str, incarnation: int, *, hold: bool
    ) -> None:
        self._specs = specs
        self._path = path
        self._incarnation = incarnation
        self._hold = hold

    def read(self, index: int, outcome: CallOutcome, renewed_at: float) -> HeldRegistration:
        """Return the record for the successful answer to the request with this index."""
        row, adopted = outcome.value
        spec = self._specs[index]
        return HeldRegistration(
            spec, row, self._incarnation, renewed_at, hold=self._hold, existed_before=adopted
        )

    def read_late(self, index: int, outcome: CallOutcome, now: float) -> HeldRegistration | None:
        """Return the record to end, if any, for an outcome that no caller waits for.

        If the connection broke, the agent may have stored the request before it crashed. A meta is
        then ended by its id. An instance stays: only the answer tells whether it existed before.
        """
        if outcome.error is None:
            held = self.read(index, outcome, now)  # a lease has only just begun
            return held if claim_late(self._path, held, now) else None
        spec = self._specs[index]
        if not (isinstance(outcome.error, AgentUnavailable) and isinstance(spec, MetaSpec)):
            return None
        meta = draft_or_error(replace(spec, meta={}), hold=True)
        if isinstance(meta, DiscoError):
            return None
        meta.confirm(meta.row, NO_INCARNATION, now)  # so that it is not registered first
        return meta
