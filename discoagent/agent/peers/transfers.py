"""Slow transfers: tells the sync which answers are arriving, and says why a start takes long."""

from collections.abc import Callable, Collection, Iterable, Mapping
from math import inf

from discoagent.agent.driver import Driver
from discoagent.agent.local_api.replies import Readiness
from discoagent.system.troubles import UNTIL_ENDED, Troubles

SLOW_SECONDS = 10.0  # of the first sync, after which the log explains it
NAMED_MAX = 3  # nodes in a line


class Transfers:
    """Follows the answers that the sync of one incarnation awaits."""

    def __init__(
        self,
        driver: Driver,
        readiness: Readiness,
        measure: Callable[[Iterable[str]], Mapping[str, int]],
    ) -> None:
        """`measure` returns the endpoints from which an answer is arriving, with its new bytes."""
        self._driver, self._readiness, self._measure = driver, readiness, measure
        self._is_measuring = False
        self._began = inf  # the first request
        self._bytes = 0  # of large answers since then
        self._senders: set[str] = set()
        self._slow = Troubles(None, lasts=UNTIL_ENDED, now=driver.now)

    def check(self) -> None:
        """Look at the connections. Call it before each tick, which ends overdue requests."""
        servers = self._driver.replica.servers()
        if not (servers or self._is_measuring):
            return
        self._is_measuring = bool(servers)
        arrived = {servers[at]: size for at, size in self._measure(servers).items()}
        for node in arrived:
            self._driver.arriving(node)
        if not self._readiness.ready:
            self._explain(arrived)

    def _explain(self, arrived: Mapping[str, int]) -> None:
        now = self._driver.now()
        self._began = min(self._began, now)
        self._bytes += sum(arrived.values())
        self._senders.update(arrived)
        seconds = now - self._began
        if seconds < SLOW_SECONDS or not (missing := self._driver.replica.missing()):
            return
        text = f"not ready yet: the entries of {_named(missing)} are still missing"
        if self._senders:
            rate = self._bytes * 8 / seconds / 1000
            why = f"they arrive from {_named(self._senders)} at about {rate:,.0f} kbit/s"
            remedy = "wait, or reduce the other traffic on that link"
        else:
            why = "the answers are late or do not come"
            remedy = "check the load of this host and of those nodes, and the network between them"
        self._slow.report("sync", f"{text} after {seconds:.0f} s, and {why}", remedy)


def _named(nodes: Collection[str]) -> str:
    more = f" and {len(nodes) - NAMED_MAX} more" if len(nodes) > NAMED_MAX else ""
    return ", ".join(sorted(nodes)[:NAMED_MAX]) + more
