"""Judges the end of a turn by what really serves, which no agent can observe."""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from discoagent.core.traffic import Rule
from discoagent.core.turn_end import QUESTIONS_KEPT, Awaited

NOT_WHILE_BROKEN = "no turn ends while a service is broken"
NOT_WHILE_UNSEEN = "no turn ends while all peers have its host down"
HEALTHY_HOSTS_END = "the turn of a healthy host ends"


class View(NamedTuple):
    """The truth at one look: the service and owner of each instance that serves here."""

    at: float
    serving: frozenset[tuple[str, bytes]]
    elsewhere: Mapping[str, int]
    was_seen: bool  # since the last look, a peer has had this node present; or it has no peers
    is_in_touch: bool  # it has no peers, or one of them has its clock and loses nothing


class Before(NamedTuple):
    """The truth as a turn began. `elsewhere` has only the services with the floor 0."""

    serving: Counter[str]
    elsewhere: Mapping[str, int]
    pauses: set[Rule]

    def continued(self, later: Before) -> Before:
        """Return the truth for a turn that another job has continued."""
        elsewhere = {**later.elsewhere, **self.elsewhere}
        return Before(self.serving | later.serving, elsewhere, self.pauses)

    def lacking(self, views: Sequence[View]) -> list[str]:
        """Return the services that were not back without a break in these views."""
        steady = Counter(name for name, _ in frozenset.intersection(*(it.serving for it in views)))
        return [
            name
            for name, count in self.serving.items()
            if steady[name] < (1 if name in self.elsewhere else count)
            and not all(self.has_moved(name, it) for it in views)
        ]

    def has_moved(self, service: str, view: View) -> bool:
        """Return whether a service with the floor 0 has a further instance on another host."""
        return service in self.elsewhere and view.elsewhere[service] > self.elsewhere[service]


class OwnTurn(NamedTuple):
    """What the agent has stored, and the truth beside it."""

    awaited: Awaited
    before: Before


def violation(
    before: Before, views: Sequence[View], settle: float, *, has_ended: bool
) -> str | None:
    """Return the check that the agent's decision fails, at the last view since its maintenance."""
    now = views[-1].at
    if has_ended:
        settling = [it for it in views if it.at > now - settle]
        is_broken = any(before.lacking([it]) for it in settling)
        # A service with the floor 0 may pass from this host to another one meanwhile.
        has_restarted = any(it not in before.elsewhere for it in before.lacking(settling))
        is_early = len(settling) == len(views)
        if is_broken or has_restarted or is_early:
            return NOT_WHILE_BROKEN
        return None if any(it.was_seen for it in views[-QUESTIONS_KEPT - 1 :]) else NOT_WHILE_UNSEEN
    old = [index for index, it in enumerate(views) if it.at < now - 3 * settle]
    recent = views[old[-1] :] if old else ()
    is_healthy = recent and all(it.is_in_touch for it in recent) and not before.lacking(recent)
    return HEALTHY_HOSTS_END if is_healthy else None
