"""`GET /metrics`: the metrics of the agent and of the door.

While the agent is away its own metrics are left out, because they would not change.
"""

from bisect import bisect_left
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import accumulate

from aiohttp import web

from discoagent.client import prometheus
from discoagent.client.lookups import unsorted_lookups_call
from discoagent.client.prometheus import Family, Sample
from discoagent.doors.follower import Follower
from discoagent.errors import DiscoError
from discoagent.model.datacenter import Datacenter
from discoagent.system.slices import in_slices

BOUNDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 1.0)
DOOR = {"door": "http"}


class DatacenterSource:
    """Asks the agent for its datacenters, but only once in a cluster that has no others."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._had_none = False

    async def fetch(self) -> Sequence[Datacenter]:
        """Return the datacenters that the metrics show. Raises DiscoError."""
        status = self._follower.status
        still_none = self._had_none and not status.get("gateways")
        if still_none or not prometheus.may_have_datacenters(status):
            return ()
        found = prometheus.shown_datacenters(status, await self._follower.disco.datacenters())
        self._had_none = not found
        return found


class Metrics:
    """Counts the answers of the door, and exports the metrics of the agent and the door."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._datacenters = DatacenterSource(follower)
        self._codes: Counter[int] = Counter()
        self._buckets = [0] * (len(BOUNDS) + 1)
        self._seconds = 0.0

    def routes(self) -> Iterator[web.RouteDef]:
        """Yield the route."""
        yield web.get("/metrics", self.metrics)

    def count(self, code: int, seconds: float | None) -> None:
        """Count an answer; `seconds` is None for blocking queries and streams."""
        self._codes[code] += 1
        if seconds is not None:
            self._buckets[bisect_left(BOUNDS, seconds)] += 1
            self._seconds += seconds

    async def metrics(self, _: web.Request) -> web.Response:
        """Return the metrics."""
        follower = self._follower
        families: list[Family] = []
        if follower.synced and not follower.stale_ms:  # the status may follow the instances
            datacenters: Sequence[Datacenter] = ()
            with suppress(DiscoError):  # the other metrics are still worth an answer
                datacenters = await self._datacenters.fetch()
            families += prometheus.families(follower.status, datacenters)
            with suppress(DiscoError):
                families += await self._lookups()
        lines = prometheus.exposition_lines([*families, *self._families()])
        text = "".join([it async for it in in_slices(lines)]) + self._histogram()
        return web.Response(body=text.encode(), headers={"Content-Type": prometheus.TEXT_TYPE})

    async def _lookups(self) -> list[Family]:
        metrics = prometheus.LookupMetrics()
        async for row in in_slices(await self._follower.ask(unsorted_lookups_call())):
            metrics.add(row)
        return metrics.families()

    def _families(self) -> Iterator[Family]:
        codes: list[Sample] = [
            ({**DOOR, "code": str(code)}, count) for code, count in self._codes.items()
        ]
        yield Family(
            "discoagent_door_requests_total", "counter", "HTTP responses by status code.", codes
        )
        stale = self._follower.stale_ms / 1000
        for name, text, value in (
            ("following", "1 if the agent answers discoagent-http.", int(not stale)),
            (
                "stale_seconds",
                "Seconds without an answer from the agent; 0 while it answers.",
                stale,
            ),
            ("index", "Sequence number of the last change.", self._follower.sequence),
        ):
            yield Family(f"discoagent_door_{name}", "gauge", text, [(DOOR, value)])

    def _histogram(self) -> str:
        name, counts = "discoagent_door_request_seconds", list(accumulate(self._buckets))
        lines = [f"# HELP {name} Seconds taken to answer a request.", f"# TYPE {name} histogram"]
        for limit, count in zip([*BOUNDS, "+Inf"], counts, strict=True):
            lines.append(f'{name}_bucket{{door="http",le="{limit}"}} {count}')
        lines.append(f'{name}_sum{{door="http"}} {self._seconds!r}')
        lines.append(f'{name}_count{{door="http"}} {counts[-1]}')
        return "".join(f"{line}\n" for line in lines)
