"""Logs the failures of a keeper, because no call of the application can raise them."""

from discoagent.client.registration.held import HeldRegistration
from discoagent.client.registration.schedule import PendingCall, Purpose
from discoagent.client.reports import Outage, new_troubles
from discoagent.client.session import CallOutcome
from discoagent.errors import DiscoError, NoInstance


class KeeperReports:
    """Logs the failures of a keeper's calls."""

    def __init__(self) -> None:
        self.outage = Outage("registrations wait for the agent", new_troubles(once=True))
        self._failures = new_troubles()

    def add_outcomes(
        self, pending: list[PendingCall], outcomes: list[CallOutcome], broken: DiscoError | None
    ) -> None:
        """Log the settled calls that have failed, with one line for each kind of failure."""
        groups: dict[tuple[str, str, str | None], list[tuple[HeldRegistration, DiscoError]]] = {}
        for call, (_, error, _) in zip(pending, outcomes, strict=True):
            if error is not None and error is not broken and (what := _failure(call, error)):
                groups.setdefault((what, error.kind, error.field), []).append((call.held, error))
        for (what, *_), ((held, error), *others) in groups.items():
            more = f" (and {len(others)} more for such a reason)" if others else ""
            self._failures.report((held.name, what), f"{held.name} {what}: {error}{more}")

    def add_crash(self, bug: BaseException) -> None:
        """Log that the keeper has crashed."""
        text = "registrations are no longer renewed or restored, because of an internal error"
        self._failures.report(None, text, "restart this program", bug=bug)


def _failure(call: PendingCall, error: DiscoError) -> str | None:
    """Return what an error has done to a registration; None if it has done no harm."""
    has_exited = isinstance(error, NoInstance) and error.field == "lifetime"
    if has_exited and call.purpose is Purpose.RESTORE and call.held.spec.wrapper is not None:
        return None  # the wrapper sees its child's exit itself
    if call.held.ended is not None:
        return "was not registered" if call.held.is_draft else "is no longer registered"
    if call.purpose is Purpose.RENEW:
        if isinstance(error, NoInstance):
            return "was renewed too late for its ttl, and is registered again"
        return "was not renewed"
    if call.purpose is Purpose.END and not isinstance(error, NoInstance):
        return "was not deregistered"
    return None
