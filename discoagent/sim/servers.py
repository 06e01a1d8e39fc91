"""The servers behind a host's instances, and what its agent can observe of them."""

from math import inf

from discoagent.core.effects import DialOutcome
from discoagent.core.entry import Entry, Key
from discoagent.core.turn_end import Observed
from discoagent.sim.model import BodyReader

UDP_SERVICE = "db"  # its ports always refuse, and its checks are quick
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
        check = QUICK_CHECK if is_udp else int(instance.id[-1]) % 3
        is_usable = BodyReader().is_usable(instance) and (runs or check != QUICK_CHECK)
        port = DialOutcome.OPEN if runs and not is_udp else DialOutcome.REFUSED
        return Observed(instance.name, instance.owner, is_usable, check == NO_CHECK, port)
