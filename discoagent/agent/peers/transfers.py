"""Slow transfers: tells the sync which large answers are still arriving.

The sync then extends their timeouts. If the first sync takes long, the log says why.
"""

from collections.abc import Callable, Iterable, Mapping
from math import inf

from discoagent.agent.driver import Driver
from discoagent.agent.findings import first_names
from discoagent.agent.local_api.replies import Readiness
from discoagent.system.troubles import UNTIL_ENDED, Troubles

SLOW_SECONDS = 10.0  # of the first sync, after which the log explains it
NAMED_MAX = 3  # node names in one line of the log


class Transfers:
    """Tells the sync which large answers are still arriving, so that they do not time out."""

    def __init__(
        self,
        driver: Driver,
        readiness: Readiness,
        measure_arrivals: Callable[[Iterable[str]], Mapping[str, int]],
    ) -> None:
        """`measure_arrivals` returns the endpoints from which an answer is arriving.

        Each comes with the number of bytes that were received since the last call.
        """
        self._driver, self._readiness, self._measure_arrivals = driver, readiness, measure_arrivals
        self._awaited_answers_at_last_check = False
        self._awaiting_sync_since = inf
        self._received_bytes = 0  # of large answers, since the first request
        self._sending_nodes: set[str] = set()
        self._slow_sync_warning = Troubles(None, lasts=UNTIL_ENDED, now=driver.now)

    def measure_arriving_answers(self) -> None:
        """Measure the connections on which the sync awaits an answer.

        Call it before each tick of the replica, because the tick ends overdue requests.
        """
        servers = self._driver.replica.servers()
        if not (servers or self._awaited_answers_at_last_check):
            return
        self._awaited_answers_at_last_check = bool(servers)
        arrived = {servers[at]: size for at, size in self._measure_arrivals(servers).items()}
        for node in arrived:
            self._driver.arriving(node)
        if not self._readiness.ready:
            self._explain_slow_start(arrived)

    def _explain_slow_start(self, arrived: Mapping[str, int]) -> None:
        now = self._driver.now()
        self._awaiting_sync_since = min(self._awaiting_sync_since, now)
        self._received_bytes += sum(arrived.values())
        self._sending_nodes.update(arrived)
        seconds = now - self._awaiting_sync_since
        if seconds < SLOW_SECONDS or not (missing := self._driver.replica.missing()):
            return
        text = f"not ready yet: the entries of {first_names(missing, NAMED_MAX)} are still missing"
        if self._sending_nodes:
            rate = self._received_bytes * 8 / seconds / 1000
            why = (
                f"they arrive from {first_names(self._sending_nodes, NAMED_MAX)} "
                f"at about {rate:,.0f} kbit/s"
            )
            remedy = "wait, or reduce the other traffic on that link"
        else:
            why = "the answers are late or do not come"
            remedy = "check the load of this host and of those nodes, and the network between them"
        self._slow_sync_warning.report("sync", f"{text} after {seconds:.0f} s, and {why}", remedy)
