"""No request that an agent accepts makes another agent drop a message.

`east/a` gets each argument at its bounds. Its peer `east/g1` is a gateway, and `west/g1` follows
all that it exports. So each value passes the codecs of the mesh and of the WAN.
"""

import itertools
import json
import random
import sys
from contextlib import ExitStack, suppress
from urllib.parse import quote

import pytest

from discoagent.agent.local_api.operations import OPERATIONS
from discoagent.client.session import error_of
from discoagent.doors.xds.messages import ENDPOINTS
from discoagent.errors import DiscoError, InvalidRequest
from tests.agent.harness import PATIENT
from tests.agent.local_api.bounds import NUMERIC, extremes, largest, ranges, text, ttl
from tests.agent.sites import Sites
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.doors.xds.ads import Ads
from tests.house.project import ROOT
from tests.processes import Running, isolated
from tests.releases.running import REJECTED
from tests.soak import in_soak
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

STATIC, LEASE = ["static"], ["lease", 600_000]
# The agent would dial the addresses of `join`, and none of them enters a message.
TRIED = [name for name, it in OPERATIONS.items() if it.arguments and name != "join"]
UNANSWERED = {"cancel", "more", "monitor"}
# These succeed only with an open stream, a real key, or a node that is down.
ALWAYS_REFUSED = {"subscribe", "unsubscribe", "change-keys", "forget"}
WAITS = {"wait_ms", "ready_ms", "resumed"}  # with other arguments, they may delay the answer
REQUIRED = {"topic": "room", "topics": ["room"], "key": "k", "event": "e", "word": "pass"}
REQUIRED |= {"on": True, "ms": 2**52, "kind": "watch", "watch": 1, "batches": 1, "stream": 1}
REQUIRED |= {"door": "dns", "troubles": [], "via": "socket", "action": "install", "check": "c"}
OF_OPERATION = {
    "register": {"service": "web", "lifetime": STATIC},
    "add-check": {"check": ttl()},
    "add-node-check": {"check": ttl()},
    "change-traffic": {"action": "pause", "service": "web", "force": True, "in_advance": True},
    "take-turn": {"keep": {"web": 0}},
}


class East:
    """Sends requests to `east/a`."""

    def __init__(self, sites, stack):
        self.agent = sites["east"]["a"]
        self.asker = stack.enter_context(self.agent.raw())
        self.gateways = [stack.enter_context(sites[it]["g1"].raw()) for it in sites.names]
        self._numbers = itertools.count()

    def prepare(self, operation, given):
        """Create what a request names; return it with the other arguments that it needs."""
        takes, ask = OPERATIONS[operation].arguments, self.asker.ask
        number = next(self._numbers) + 1
        usual = {name: REQUIRED.get(name) for name in OPERATIONS[operation].required}
        usual |= {"dc": "west"} if "dc" in takes and operation != "get" else {}
        usual |= OF_OPERATION.get(operation, {})
        name = given.get("id") or f"1.{number}"
        check = ttl(id=given["check"]) if isinstance(given.get("check"), str) else ttl()
        if given.keys() & {"registered_ms", "updated_ms"}:  # only a restoration uses them
            usual |= {"ref": [1, 1], "id": name}
        if operation in ("retrack", "untrack"):
            usual["id"] = ask("track", topic=given.get("topic", "room"), key="k")["row"][1]
        elif operation == "register":
            usual["id"] = name
        elif "id" in takes and operation != "track":
            usual["id"] = name
            ask("register", service="web", id=name, lifetime=LEASE, checks=[check], replace=True)
        elif operation in ("remove-node-check", "node-ttl"):
            with suppress(InvalidRequest):  # the node has too many
                ask("add-node-check", check=check)
        elif operation == "take-turn":
            ask("maint", on=False)
        return usual | given

    def accepts(self, operation, **arguments):
        """Send a request; return whether it was accepted. Wait until the peer has its effect."""
        arguments = self.prepare(operation, arguments)
        with self.agent.raw() as asker:
            number = asker.send(operation, **arguments)
            if operation in UNANSWERED:
                number = asker.send("ping")
            _, status, body = asker.answer_to(number)
        assert status != 1 or type(error_of(body)) is not DiscoError, (operation, arguments, body)
        self.check((operation, arguments))
        return status != 1

    def check(self, request):
        """Fail if an agent has dropped a message."""
        with suppress(DiscoError):  # the counters name the cause
            self.asker.ask("seen", wait_ms=2_000)
        for agent in (self.asker, *self.gateways):
            counters = agent.ask("status")["counters"]
            dropped = [
                name for name, n in counters.items() if n and name.split(".")[-1] in REJECTED
            ]
            assert not dropped, f"{dropped} after {request}"[:2_000]

    def check_wan(self):
        """Both directions still deliver."""
        name, (_, west) = f"last{next(self._numbers)}", self.gateways
        for asker in (self.asker, west):
            asker.register(name, lifetime=STATIC)
        wait_until(lambda: west.list(name, dc="east") and self.asker.list(name, dc="west"))
        self.check("all")


@pytest.fixture
def east():
    with Sites("east", "west", program=PATIENT) as sites, ExitStack() as stack:
        made = East(sites, stack)
        follower = stack.enter_context(sites["west"]["g1"].raw())
        follower.watch(dc="east", topics=[]).present()
        listener = stack.enter_context(sites["east"]["g1"].raw())
        listener.send("listen", topics=["room", *filter(None, extremes("broadcast", "topic"))])
        yield made
        made.check_wan()


@pytest.mark.release_only
@pytest.mark.timeout(600)
def test_each_argument_alone(east):
    accepted = set()
    for operation in TRIED:
        for argument in OPERATIONS[operation].arguments:
            values = list(extremes(operation, argument))
            assert values, f"bounds.py has no shape for {argument} of {operation}"
            if [it for it in values if east.accepts(operation, **{argument: it})]:
                accepted.add(operation)
        east.check_wan()
        for it in east.asker.list(node="a"):  # or each rule and node check would rewrite them all
            east.asker.ask("deregister", id=f"{it.service}/{it.id}")

    assert set(TRIED) - accepted == ALWAYS_REFUSED


@pytest.mark.parametrize("argument", ["tags", "meta", "checks"])
def test_an_instance_of_the_largest_size(east, argument):
    """These are limited by their sum, which the validation of an argument does not know."""
    for shape, low, high in ranges("register", argument):

        def accepts(size, shape=shape):
            return east.accepts("register", service=text(128), **{argument: shape(size)})

        if shape not in NUMERIC and not accepts(high):
            assert accepts(largest(accepts, low, high))


@pytest.mark.timeout(600)
@pytest.mark.parametrize("seed", [0, *map(in_soak, range(1, 20))])
def test_several_arguments_together(east, seed):
    rng, accepted = random.Random(seed), 0
    for operation in rng.choices(TRIED, [len(OPERATIONS[it].arguments) for it in TRIED], k=300):
        names = [it for it in OPERATIONS[operation].arguments if it not in WAITS]
        chosen = rng.sample(names, rng.randint(0, min(len(names), 5)))
        values = {it: rng.choice(list(extremes(operation, it))) for it in chosen}
        accepted += east.accepts(operation, **values)

    assert accepted > 100


# ---- through the doors

# The argument whose values a parameter or a field gets, unless it is that of `register`.
ARGUMENTS = {
    **dict.fromkeys(("dc", "node"), ("list", "dc")),
    **dict.fromkeys(("topic", "key", "event"), ("broadcast", "topic")),
    **dict.fromkeys(("note", "Output"), ("ttl", "note")),
    **dict.fromkeys(("check", "CheckID"), ("remove-check", "check")),
    "payload": ("broadcast", "payload"),
    "reason": ("maint", "reason"),
    "tag": ("maint", "reason"),
    "ttl": ("maint", "for_ms"),
    "Notes": ("ttl", "note"),
    "Name": ("register", "service"),
    "Check": ("add-check", "check"),
}
USUAL = {"service": "web", "id": "x", "check": "c", "word": "pass", "node": "a", "topic": "room"}
USUAL |= {"event": "e", "ttl": "10m", "Name": "web", "ID": "x", "CheckID": "c", "TTL": "10m"}
CONSUL = [
    ("PUT", "/v1/agent/service/register", [], ["Name", "ID", "Address", "Port", "Tags", "Meta"]),
    ("PUT", "/v1/agent/service/maintenance/{id}?enable=true", ["reason"], []),
    ("PUT", "/v1/agent/maintenance?enable=true", ["reason"], []),
    ("PUT", "/v1/agent/check/register", [], ["Name", "CheckID", "Notes", "TTL"]),
    ("PUT", "/v1/agent/check/pass/{check}", ["note"], []),
    ("GET", "/v1/health/service/{service}", ["service", "dc", "tag"], []),
    ("GET", "/v1/catalog/node/{node}", ["node", "dc"], []),
    ("GET", "/v1/catalog/services", ["dc"], []),
]
STREAMS = {"/v1/watch", "/v1/listen", "/v1/socket/websocket"}


def own_routes():
    """Yield the method, the path, the parameters and the fields of each route."""
    document = json.loads((ROOT / "discoagent/manual/openapi.json").read_text())
    for path, methods in document["paths"].items():
        for method, route in methods.items():
            body = route.get("requestBody", {}).get("content", {}).get("application/json", {})
            fields = list(body.get("schema", {}).get("properties", ()))
            if path.startswith("/v1") and path not in STREAMS and method != "delete":
                parameters = [it["name"] for it in route.get("parameters", ())]
                yield method.upper(), path, parameters, fields


def values_of(name):
    operation, argument = ARGUMENTS.get(name, ("register", name.lower()))
    if argument not in OPERATIONS[operation].arguments:
        return []
    values = [it for it in extremes(operation, argument) if not isinstance(it, bytes | None)]
    return [f"{it}ms" for it in values] if name == "ttl" else values


def request_with(route, name, value):
    method, path, parameters, fields = route
    given = USUAL | {"dc": "west", name: value}
    in_query = (it for it in parameters if it in (name, "dc", "topic") and f"{{{it}}}" not in path)
    query = "&".join(f"{it}={quote(str(given[it]))}" for it in in_query)
    path = path.format_map({key: quote(str(it)) for key, it in given.items()})
    body = {it: given[it] for it in fields if it in given}
    return f"{path}{'&' if '?' in path else '?'}{query}", method, body or None


@pytest.mark.timeout(600)
def test_through_the_http_door(east):
    accepted = 0
    with HttpDoor(east.agent.socket) as door:
        for route in (*own_routes(), *CONSUL):
            for name in (*route[2], *route[3]):
                for value in values_of(name):
                    answer = door.ask(*request_with(route, name, value))
                    east.check((route[1], name, value))
                    accepted += answer.status < 300

    assert accepted > 100


def test_through_the_dns_and_xds_doors(east):
    labels = ["d", "d" * 63, f"{'d' * 63}.{'d' * 63}.d", r"\000\255"]
    argv = [sys.executable, "-m", "discoagent.doors.xds", "--socket", east.agent.socket]
    with (
        DnsDoor(east.agent.socket) as dns,
        Running([*argv, *isolated("--listen", "127.0.0.1:0")]) as xds,
    ):
        dns.ready()
        for name, dc in itertools.product(labels, ("west", "d" * 63, r"\255")):
            for form in (f"{name}.service.{dc}", f"{name}.node.{dc}.dc", f"{name}.query"):
                dns.ask(form)
                east.check(form)
        with Ads(xds.line(r"^ready listen=(\S+)$")[1]) as client:
            client.ask(ENDPOINTS, *("d" * size for size in (1, 128, 129)))
