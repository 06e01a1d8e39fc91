"""Every kind of work of each door. To add a door, give it a function and a line in `DOORS`.

Each function starts its door, and returns it with a generator function for its work. That runs
before and after a restart of the agent, and yields the name of a piece before it does it.
"""

import gzip
import http.client
import json
import re
import socket
import sys
from contextlib import closing
from itertools import chain, count
from urllib.parse import quote

import dns.edns
import dns.message
import dns.query
import dns.rrset

from discoagent.doors.xds import limits
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS
from tests.doors.containers.door import QUICK, ContainersDoor
from tests.doors.containers.mock_engine import MockEngine
from tests.doors.dns_door import DnsDoor
from tests.doors.presence.presence_socket import connected
from tests.doors.tls_door import TOKEN, TlsDoor, write_secret
from tests.doors.xds.ads import Ads, framed, request
from tests.loops.host import ADDRESS
from tests.phoenix.sockets import OK
from tests.processes import Running, isolated
from tests.waiting import DEADLINE, run_bounded, wait_until

NAMES = {"service": "kept", "name": "kept", "node": "a", "word": "pass", "state": "any"}
SOCKET = "/v1/socket/websocket"
INSTANCE = {"ttl": "1h", "port": 80, "checks": [{"ttl": "1h", "id": "one", "initial": "passing"}]}
# The query and the body of the routes that need one.
NEEDS = {
    "PUT /v1/instances/kept/one": ("", INSTANCE),
    "PUT /v1/instances/kept/one/checks/one": ("", {"check": "ttl:30s"}),
    "POST /v1/broadcast": ("", {"topic": "room", "event": "said"}),
    "GET /v1/listen": ("?topic=room", None),
    "POST /v3/discovery:endpoints": ("", {"resource_names": ["kept"]}),
    "PUT /v1/agent/service/register": ("", {"Name": "other", "Check": {"TTL": "1h"}}),
    "PUT /v1/agent/service/maintenance/one": ("?enable=false", None),
    "PUT /v1/agent/maintenance": ("?enable=false", None),
    "PUT /v1/agent/check/register": ("", {"Name": "two", "ServiceID": "one", "TTL": "1h"}),
}
FURTHER = [
    "/v1/instances?filter=" + quote("sevice == web"),
    "/v1/instances?dc=west",
    "/v1/resolve/kept?key=alice",
    "/v1/history?since=2020-01-01T00:00:00Z",
    "/v1/health/service/kept?pretty&index=1&wait=10ms",
    "/v1/health/service/abroad?dc=west",
    "/v1/health/service/kept?filter=" + quote('Service.ID matches "^o"'),
    "/v1/health/service/kept?filter=" + quote("Service.Idd == 1"),
    "/v1/acl/login",
    "/favicon.ico",
]
UNUSUAL_BYTES = [b"nonsense\r\n\r\n", b"GET /\xff HTTP/1.1\r\nHost: \xe2\x98\x83\r\n\r\n"]
QUESTIONS = [
    *(("plain.service", kind) for kind in ("A", "AAAA", "SRV", "TXT", "ANY", "NAPTR")),
    *(("alias.service", kind) for kind in ("A", "SRV")),
    ("abroad.service.west", "A"),
    ("a.node", "A"),
    ("nothing.service", "SOA"),
]
BAD_XDS_REQUESTS = {
    "no protobuf": framed(b"\xff"),
    "a name that is not UTF-8": framed(request(ENDPOINTS) + b"\x1a\1\xff"),
    "a long name": framed(request(ENDPOINTS, "ü" * (limits.NAME_CHARACTERS_MAX + 1))),
    "a compressed request": b"\1" + bytes(4),
    "a large request": b"\0" + (limits.REQUEST_BYTES_MAX + 1).to_bytes(4),
}


def routes(door):
    """Return the method and a path of each route in the door's router."""
    found = (line.split()[1:] for line in door.lines if line.startswith("route "))
    return [(how, re.sub(r"{(\w+)}", lambda it: NAMES.get(it[1], "one"), at)) for how, at in found]


def status_of(door, method, path):
    """Return the status of a valid request, without waiting for the end of a stream."""
    query, body = NEEDS.get(f"{method} {path}", ("", None))
    with closing(http.client.HTTPConnection("127.0.0.1", door.port, DEADLINE)) as client:
        client.request(method, path + query, body and json.dumps(body), {"X-Consul-Token": TOKEN})
        with client.getresponse() as response:
            return response.status


def http_door(host):
    settings, module = {"token_file": "token"}, host.program("tests.doors.http.telling_routes")
    door = host.enter_context(TlsDoor(host.socket, host.directory, settings, module=module))

    return door, lambda: chain(_every_route(door), _further_requests(host, door))


def _every_route(door):
    needs_instance = True
    for method, path in routes(door):
        yield f"{method} {path}"
        if needs_instance:
            assert status_of(door, "PUT", "/v1/instances/kept/one") == 200
        needs_instance = method not in ("GET", "HEAD")
        if path == SOCKET:
            run_bounded(_use_socket(door))
        elif path.startswith("/v1/kv/"):
            assert status_of(door, method, path) == 404
        else:
            assert status_of(door, method, path) < 400, f"add {method} {path} to NEEDS"


def _further_requests(host, door):
    for path in FURTHER:
        yield f"GET {path}"
        door.ask_tls(path, Accept_Encoding="gzip")
    yield "wrong tokens and bodies"
    assert door.ask_tls("/v1/services", token="wrong").status == 403
    for body in (b"{", gzip.compress(b'{"tll": 1}')):
        door.ask_tls("/v1/instances/a/b", "PUT", body, TOKEN, Content_Encoding="gzip")
    for port in (door.port, door.tls_port):
        for data in UNUSUAL_BYTES:
            yield f"the bytes {data}"
            _exchange(port, data)
    yield "a renewed certificate"
    file, lines = host.directory / "http.pem", len(door.lines)
    write_secret(file, file.read_text() + "\n")
    door.line("serving the new certificate", after=lines)
    assert door.ask_tls("/v1/instances/kept/one", "PUT", INSTANCE, TOKEN).status == 200


async def _use_socket(door):
    async with connected(door, headers={"X-Consul-Token": TOKEN}, compress=15) as client:
        await client.join("hall")
        assert await client.ask("hall", "track", {"id": "1", "key": "bob", "meta": {}}) == OK
        await client.sees("hall", {"bob": [{}]})
        await client.ask("hall", "broadcast", {"event": "said", "payload": {}})
        await client.ask("hall", "nonsense")


def _exchange(port, data):
    with socket.create_connection(("127.0.0.1", port), DEADLINE) as connection:
        connection.sendall(data)
        connection.shutdown(socket.SHUT_WR)
        connection.recv(1)


def unusual_query():
    """Return a query with an EDNS option and a further additional record."""
    options = [dns.edns.ECSOption("192.0.2.0", 24)]
    query = dns.message.make_query("plain.service.consul", "A", use_edns=0, options=options)
    query.additional.append(dns.rrset.from_text("a.", 0, "IN", "NAPTR", '1 1 "" "" "" b.'))
    return query


def dns_door(host):
    flags, module = ["--config", str(host.config_file)], host.program("discoagent.doors.dns")
    door = host.enter_context(DnsDoor(host.socket, *flags, module=module)).ready()

    def work():
        yield "new instances"
        host.raw.register("plain", port=1, address="127.0.0.2", lifetime=["static"])
        host.raw.register("alias", port=1, address="localhost", lifetime=["static"])
        wait_until(lambda: door.addresses("alias.service"))
        for name, kind in QUESTIONS:
            yield f"the question {name} {kind}"
            door.ask(name, kind)
            door.ask(name, kind, tcp=True)
        yield "unusual queries"
        for query in (unusual_query(), dns.message.make_query("2.0.0.127.in-addr.arpa", "PTR")):
            dns.query.udp(query, "127.0.0.1", DEADLINE, door.port)
        _exchange(door.port, b"\0\x0dnonsense\0\0\0\0\0")

    return door, work


def xds_door(host):
    argv = [sys.executable, "-m", host.program("discoagent.doors.xds"), "--socket", host.socket]
    door = host.enter_context(Running([*argv, *isolated("--listen", "127.0.0.1:0")]))
    door.address = door.line(r"^ready listen=(\S+)$")[1]
    ports, lasting = count(1), []

    def work():
        yield "a change for a stream that outlives the agent"
        if not lasting:  # not earlier, so that the door's first stream is part of the work
            lasting.append(host.enter_context(Ads(door.address)))
            lasting[0].ask(ENDPOINTS, "called")
        port = next(ports)
        host.raw.register("named", port=1, address="localhost", lifetime=["static"])
        host.raw.register("called", id="one", port=port, address="::1", lifetime=["static"])
        lasting[0].until("called", {f"[::1]:{port}": 1})
        yield from _xds_streams(door)
        yield from _xds_refusals(door)

    return door, work


def _xds_streams(door):
    with Ads(door.address) as client:
        yield "names without a service, and an instance that is left out"
        client.subscribe("another.Type", "called")
        for kind in (LISTENERS, CLUSTERS, ENDPOINTS):
            client.ask(kind, "named", "V1.called.service.consul:80", "caled", "☃")
        yield "a NACK"
        client.subscribe(ENDPOINTS, "called")
        while "called" not in (response := client.receive(ack=False)).resources:
            client.ack(response)
        client.ack(response, error="not to my taste ☃")
        door.line("not to my taste")
        door.line("caled")
        door.line("localhost")
        yield "all clusters, as Envoy asks for them"
        client.open()
        assert not client.ask(LISTENERS).resources
        assert "called" in client.ask(CLUSTERS).resources


def xds_removal(host, door):
    yield "an endpoint of another node that is removed"
    with host.start_peer() as peer, peer.raw() as raw, Ads(door.address) as client:
        client.subscribe(ENDPOINTS, "far")
        raw.register("far", id="far", port=1, address="127.0.0.2", lifetime=["static"])
        client.until("far", {"127.0.0.2:1": 1})
        raw.ask("deregister", id="far")
        client.until("far", {})
        raw.ask("leave")
        assert peer.code() == 0


def _xds_refusals(door):
    for name, data in BAD_XDS_REQUESTS.items():
        yield name
        with Ads(door.address) as client:
            client.write(data)
            assert client.ending()[0] == limits.Status.INVALID_ARGUMENT
    yield "another method"
    with Ads(door.address, method="/other") as client:
        assert client.ending()[0] == limits.Status.UNIMPLEMENTED
    yield "a client that is not allowed"
    with Ads(door.address, source=ADDRESS) as client:
        assert client.ending()[0] == limits.Status.PERMISSION_DENIED
    for data in (*UNUSUAL_BYTES, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes(9)):
        yield f"the bytes {data}"
        _exchange(int(door.address.rpartition(":")[2]), data)


def containers_door(host):
    engine = host.engine = host.enter_context(MockEngine(host.directory / "engine.sock"))
    door = ContainersDoor(host.socket, engine.path, module=host.program(QUICK))
    host.enter_context(door).ready()

    def states():
        return [it.state for it in host.raw.list("boxed")]

    def work():
        yield "containers that start"
        name = f"box{len(engine.containers)}"
        labels = {"SERVICE_NAME": "boxed", "SERVICE_TAGS": "a,b"}
        engine.run(f"{name}-wrong", {"SERVICE_NAME": "a b", "SERVICE_TAGZ": "a"})
        ports = {"80/tcp": ["127.0.0.1:1"]}
        engine.run(f"{name}-web", {"SERVICE_NAME": "site", "SERVICE_CHECK_HTTP": "/"}, ports=ports)
        process = engine.run(name, labels, health="healthy")
        wait_until(lambda: states() == ["passing"])
        yield "an engine that restarts"
        engine.stop()
        engine.start()
        engine.change(name, Health={"Status": "unhealthy"})
        wait_until(lambda: states() == ["critical"])
        yield "a container that ends"
        process.kill()
        wait_until(lambda: not states())
        yield "GET /metrics"
        assert door.metrics()

    return door, work


DOORS = {"http": http_door, "dns": dns_door, "xds": xds_door, "containers": containers_door}
