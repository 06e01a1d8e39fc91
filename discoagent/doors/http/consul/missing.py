"""The answers for the parts of Consul that need consensus, or a store that no node owns.

Clients take 404 for "nothing there" and go on, so these get 501 with a reason.
"""

from aiohttp import web

from discoagent.doors.follower import Follower
from discoagent.doors.http.answers import Query
from discoagent.doors.http.consul import blocking
from discoagent.doors.http.consul.blocking import Answer, Read
from discoagent.errors import shorten
from discoagent.system.troubles import NEVER, Troubles

NO_SERVICE = ""  # nothing with this name ever changes
NO_KEYS = "discoagent has no key-value store: keep settings in files, or in the meta of a service"
_NO_MESH = "discoagent has no service mesh: find services with /v1/health/service/NAME"
_ONLY_OWN = "discoagent has no catalog that others write to: use /v1/agent/service/{} on the host"
REASONS = {
    "kv": NO_KEYS,
    "txn": "discoagent has no transactions: register each service with /v1/agent/service/register",
    "session": "discoagent has no sessions or locks: use a store with consensus, such as etcd",
    "query": "discoagent has no prepared queries: use /v1/health/service/NAME with filter and near",
    "config": "discoagent has no configuration entries: use the meta and tags of a service",
    "snapshot": "discoagent has no snapshots: back up the service files and state of each host",
    "operator": "discoagent has no servers or Raft: use `discoctl members` and `discoctl doctor`",
    "event": "discoagent has no list of events: use POST /v1/broadcast and GET /v1/listen",
    "catalog/register": _ONLY_OWN.format("register"),
    "catalog/deregister": _ONLY_OWN.format("deregister/ID"),
    **dict.fromkeys(("connect", "agent/connect", "catalog/connect", "health/connect"), _NO_MESH),
}


class Keys:
    """Reading keys. There are none, but many clients read optional ones, and wait for them."""

    def __init__(self, follower: Follower) -> None:
        self._follower = follower
        # Optional keys are no mistake.
        self._reads = Troubles("requests", summary="a client reads a missing key", repeats=NEVER)

    def routes(self) -> dict[str, Read]:
        """Return the route by its path."""
        return {"/v1/kv/{key:.*}": self._key}

    async def _key(self, request: web.Request, query: Query) -> Answer:
        key = shorten(request.match_info["key"])  # a template silently takes its default
        self._reads.report(None, f"a client reads the key {key}, and every key is missing", NO_KEYS)
        return Answer(await blocking.wait(self._follower, query, NO_SERVICE), b"", 404)


def refusal(path: str) -> web.Response | None:
    """Return the answer to a request that no route takes, if its path is one of Consul's."""
    if path.startswith("/v1/acl/"):
        return web.Response(status=401, text="ACL support disabled")
    for part, reason in REASONS.items():
        if f"{path}/".startswith(f"/v1/{part}/"):
            return web.Response(status=501, text=reason)
    return None
