"""`GET /metrics/cluster`: the services, nodes and datacenters of the whole cluster, for alerts.

They are not part of `/metrics`, which is scraped on every host, because each agent would report
the same series. They are counted for each request, so the route costs nothing while it is unused.
"""

from collections.abc import Iterator

from aiohttp import web

from discoagent.api import rules
from discoagent.client import prometheus
from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import Query
from discoagent.doors.http.metrics import DatacenterSource
from discoagent.errors import AgentUnavailable
from discoagent.system.slices import in_slices


class ClusterMetrics:
    """The route."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        self._datacenters = DatacenterSource(follower)

    def routes(self) -> Iterator[web.RouteDef]:
        """Yield the route."""
        yield web.get("/metrics/cluster", self.metrics)

    async def metrics(self, request: web.Request) -> web.Response:
        """Return the metrics. Raises AgentUnavailable, because old numbers would hide an outage."""
        expected = rules.names(Query(request).only("expect").all("expect"), "expect")
        follower = self._follower
        if follower.stale_ms:
            raise AgentUnavailable("the agent does not answer; run `discoctl doctor` on its host")
        if not follower.status["ready"]:
            raise AgentUnavailable("the agent is not ready; it may not know all services yet")
        datacenters = await self._datacenters.fetch()
        services = [it async for it in in_slices(follower.services())]
        families = [*prometheus.of_cluster(services, follower.members, expected)]
        if datacenters:
            families += prometheus.of_datacenters(datacenters)
        text = "".join([it async for it in in_slices(prometheus.exposition_lines(families))])
        return web.Response(body=text.encode(), headers={"Content-Type": prometheus.TEXT_TYPE})
