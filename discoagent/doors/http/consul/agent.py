"""The routes that read below `agent/` and `status/`."""

from aiohttp import web

from discoagent import __version__
from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import (
    Query,
    array,
    dump,
)
from discoagent.doors.http.consul import blocking, shapes
from discoagent.doors.http.consul.blocking import Answer, Read
from discoagent.doors.http.consul.nodes import Nodes, own
from discoagent.model.instance import Instance, Json

NO_SERVICE = ""  # nothing with this name ever changes


class Agent:
    """This node."""

    def __init__(self, follower: Follower, nodes: Nodes, datacenter: str) -> None:
        self._follower = follower
        self._nodes = nodes
        self._datacenter = datacenter

    def routes(self) -> dict[str, Read]:
        """Return the routes by their paths."""
        return {
            "/v1/agent/self": self._self,
            "/v1/agent/services": self._agent_services,
            "/v1/agent/checks": self._agent_checks,
            "/v1/agent/members": self._agent_members,
            "/v1/status/leader": self._leader,
            "/v1/status/peers": self._peers,
            "/v1/kv/{key:.*}": self._key,
        }

    async def _self(self, _: web.Request, __: Query) -> Answer:
        self._nodes.look()
        name = self._follower.node
        node = self._nodes.by_name.get(name, {})
        member = next((it for it in self._follower.members if it.node == name), None)
        config = {
            "Datacenter": self._datacenter,
            "PrimaryDatacenter": self._datacenter,
            "NodeName": name,
            "NodeID": node.get("ID", ""),
            "Server": False,
            "Version": __version__,
        }
        value = {
            "Config": config,
            "DebugConfig": {},
            "Member": {} if member is None else shapes.member_json(member, self._datacenter),
            "Meta": node.get("Meta", {}),
        }
        return self._follower.index, dump(value) + b"\n"

    async def _agent_services(self, _: web.Request, __: Query) -> Answer:
        found = {shapes.service_id(it): self._agent_service(it) for it in own(self._follower)}
        return self._follower.index, dump(found) + b"\n"

    async def _agent_checks(self, _: web.Request, __: Query) -> Answer:
        found = {shapes.check_id(it): shapes.service_check(it) for it in own(self._follower)}
        return self._follower.index, dump(found) + b"\n"

    async def _agent_members(self, _: web.Request, __: Query) -> Answer:
        found = (shapes.member_json(it, self._datacenter) for it in self._follower.members)
        return self._follower.index, array(map(dump, found))

    async def _leader(self, _: web.Request, __: Query) -> Answer:
        return self._follower.index, dump("127.0.0.1:8300") + b"\n"

    async def _peers(self, _: web.Request, __: Query) -> Answer:
        return self._follower.index, dump(["127.0.0.1:8300"]) + b"\n"

    async def _key(self, _: web.Request, query: Query) -> Answer:
        return await blocking.wait(self._follower, query, NO_SERVICE), b""

    def _agent_service(self, instance: Instance) -> Json:
        return shapes.service_json(instance, self._follower.service_index(instance.service))
