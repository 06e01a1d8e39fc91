"""The routes below `health/`."""

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import (
    InstanceTexts,
    Query,
    dump,
)
from discoagent.doors.http.consul import blocking, shapes
from discoagent.doors.http.consul.blocking import Answer, Read
from discoagent.doors.http.consul.catalog import service
from discoagent.doors.http.consul.nodes import Nodes
from discoagent.errors import InvalidRequest
from discoagent.model.instance import Instance, Json


class Health:
    """Instances with their checks."""

    def __init__(self, follower: Follower, nodes: Nodes, datacenter: str) -> None:
        self._follower = follower
        self._nodes = nodes
        self._datacenter = datacenter
        self._entries = InstanceTexts(follower, self._entry)
        self._checks = InstanceTexts(follower, shapes.service_check)
        nodes.caches.append(self._entries)

    def routes(self) -> dict[str, Read]:
        """Return the routes by their paths."""
        return {
            "/v1/health/service/{name}": self._health_service,
            "/v1/health/checks/{name}": self._health_checks,
            "/v1/health/state/{state}": self._health_state,
        }

    async def _health_service(self, request: web.Request, query: Query) -> Answer:
        return await service(self._follower, self._nodes, request, query, self._entries)

    async def _health_checks(self, request: web.Request, query: Query) -> Answer:
        return await service(self._follower, self._nodes, request, query, self._checks)

    async def _health_state(self, request: web.Request, query: Query) -> Answer:
        index, state = await blocking.wait(self._follower, query), request.match_info["state"]
        if state not in {"any", *shapes.WORDS}:
            raise InvalidRequest("state: must be any, passing, warning or critical", field="state")
        self._nodes.look()
        nodes = self._nodes.by_name if state in {"any", shapes.PASSING} else ()
        found = (it for it in self._follower.instances() if state in {"any", shapes.status(it)})
        return index, await self._checks.array(found, map(dump, map(shapes.node_check, nodes)))

    def _entry(self, instance: Instance) -> Json:
        checks = [shapes.node_check(instance.node), shapes.service_check(instance)]
        service = self._agent_service(instance)
        return {"Node": self._nodes.of(instance), "Service": service, "Checks": checks}

    def _agent_service(self, instance: Instance) -> Json:
        return shapes.service_json(instance, self._follower.service_index(instance.service))
