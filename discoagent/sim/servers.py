"""The servers behind a host's instances, and what its agent can observe of them."""

from math import inf

from discoagent.core import turn_end
from discoagent.core.effects import DialOutcome
from discoagent.core.entry import Entry, Key
from discoagent.core.turn_end import Observed
from discoagent.sim.model import BodyReader

UDP_SERVICE = "db"  # its ports always refuse, and its checks are quick
PORTLESS_SERVICE = "api"  # its checks are quick too
RUN_JOB, TTL_JOB, STATIC_WORKER = range(3)  # its instances, by the last digit of their id
SLOW_CHECK, NO_CHECK, QUICK_CHECK = range(3)  # of the others, by the last digit of their id


class Servers:
    """A server runs except in its outages. Only a quick check notices one."""

    def __init__(self) -> None:
        self._outages: dict[Key, tuple[float, float]] = {}

    def stop(self, key: Key, since: float, until: float = inf) -> None:
        """Plan an outage."""
        self._outages[key] = since, until

    def runs(self, key: Key, now: float) -> bool:
        """Return whether the server of an instance runs."""
        since, until = self._outages.get(key, (inf, inf))
        return not since <= now < until

    def observed(self, instance: Entry, now: float) -> Observed:
        """Return an instance as its agent sees it, without its pauses."""
        runs, is_udp = self.runs(instance.key, now), instance.name == UDP_SERVICE
        has_port = instance.name != PORTLESS_SERVICE
        check = _variant(instance.id) if has_port and not is_udp else QUICK_CHECK
        is_usable = BodyReader().is_usable(instance) and (runs or check != QUICK_CHECK)
        port = DialOutcome.OPEN if runs and not is_udp else DialOutcome.REFUSED
        tried = port if has_port else None
        return Observed(instance.name, instance.owner, is_usable, check == NO_CHECK, tried)


def must_return(key: Key, floor: int | None) -> bool:
    """Return whether a host is broken without this instance. That is the truth for the checks."""
    is_worker = _variant(key[2]) == STATIC_WORKER and floor != 0
    return key[1] != PORTLESS_SERVICE or is_worker or bool(floor)


def agent_awaits(instance: Entry, floor: int | None) -> bool:
    """Return whether the agent takes it that this instance must return."""
    has_port, variant = instance.name != PORTLESS_SERVICE, _variant(instance.id)
    is_static, is_checked = variant != RUN_JOB, variant != TTL_JOB
    return turn_end.is_awaited(floor, has_port=has_port, is_static=is_static, is_checked=is_checked)


def _variant(instance_id: str) -> int:
    return int(instance_id[-1]) % 3
