"""Every way to read something: each route of each door, each operation and each command.

`test_no_leak.py` fails until a new one is listed here. Each reader returns all bytes that it got.
"""

import gzip
import http.client
import json
import os
import re
import sys
import time
from contextlib import closing, suppress
from functools import partial
from urllib.parse import quote

import aiohttp
import dns.message
import dns.query
import msgpack

from discoagent import cli
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS
from tests.agent.harness import Raw
from tests.agent.users import as_user
from tests.doors.presence.presence_socket import connected
from tests.doors.xds.ads import Ads
from tests.releases.surface import DNS_NAMES
from tests.security.planted import ROOM
from tests.waiting import DEADLINE, run_bounded

INSTANCES = [
    *("web/one", "filed/filed", "ported/ported", "posting/posting"),
    *("native/native", "consul/consul"),
]

# -- the HTTP door ---------------------------------------------------------------------------------

SOCKET = "/v1/socket/websocket"
# The routes that read, each with its further queries.
GETS = {
    **dict.fromkeys(("/", "/ui", "/ui/", "/metrics", "/metrics/cluster"), ()),
    **dict.fromkeys(("/v1/status", "/v1/members", "/v1/services", "/v1/datacenters"), ()),
    "/v1/traffic": (),
    "/v1/instances": ("all",),
    "/v1/instances/{service}/{id}": (),
    "/v1/resolve/{service}": (),
    "/v1/history": ("since=1h", "service=gone"),
    "/v1/why/{node}": (),
    "/v1/why/{service}/{id}": (),
    "/v1/sd/prometheus": ("all",),
    "/v1/watch": (f"topic={ROOM}",),
    "/v1/presence": (f"topic={ROOM}", f"topic={ROOM}&dc=dc1"),
    "/v1/listen": (f"topic={ROOM}",),
    SOCKET: (),
    **dict.fromkeys(("/v1/status/leader", "/v1/status/peers", "/v1/kv/{key}"), ()),
    **{f"/v1/agent/{it}": () for it in ("checks", "members", "self", "services", "service/{id}")},
    **{f"/v1/agent/health/service/{it}": () for it in ("id/{id}", "name/{name}")},
    **{f"/v1/catalog/{it}": () for it in ("datacenters", "nodes", "services", "service/{name}")},
    **{f"/v1/catalog/{it}/{{node}}": () for it in ("node", "node-services")},
    **{f"/v1/health/{it}": () for it in ("checks/{name}", "service/{name}", "node/{node}")},
    "/v1/health/state/{state}": (),
}
# The other routes, each with its body. They aim at root's instances: a refusal may tell too much.
CHANGES = {
    "PUT /v1/instances/{service}/{id}": {"ttl": "1h"},
    "PUT /v1/instances/{service}/{id}/renew": None,
    "PUT /v1/instances/{service}/{id}/checks/{check}": {"check": "ttl:1h"},
    "PUT /v1/instances/{service}/{id}/checks/{check}/{word}": None,
    "DELETE /v1/instances/{service}/{id}/checks/{check}": None,
    "DELETE /v1/instances/{service}/{id}": None,
    "POST /v1/broadcast": {"topic": ROOM, "event": "forged"},
    "POST /v3/discovery:endpoints": {"resource_names": ["web"]},
    "PUT /v1/agent/service/register": {"Name": "web", "ID": "one"},
    "PUT /v1/agent/service/maintenance/{id}": None,
    "PUT /v1/agent/service/deregister/{id}": None,
    "PUT /v1/agent/check/register": {"Name": "exec", "ServiceID": "one", "TTL": "1h"},
    "PUT /v1/agent/check/{word}/{id}": None,
    "PUT /v1/agent/check/deregister/{id}": None,
    "PUT /v1/agent/maintenance": None,
    "PUT /v1/agent/reload": None,
}
_LAST_EVENT = re.compile(rb"^event: (synced|message)$")


def _paths(route):
    """Return the paths of a route for each instance."""
    fixed = {"node": "a", "state": "any", "key": "k", "check": "ttl", "word": "pass"}
    names = (it.split("/") for it in INSTANCES)
    return sorted({route.format(service=s, name=s, id=i, **fixed) for s, i in names})


def _request(port, headers, method, path, body=None):
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as connection:
        connection.request(method, path, body and json.dumps(body), headers)
        with connection.getresponse() as response:
            assert response.status < 500 or response.status == 503, (path, response.read())
            lines, is_last = [bytes(response.headers)], False
            for line in response:  # a stream has no end
                lines.append(line)
                if is_last:
                    break
                is_last = bool(_LAST_EVENT.match(line))
            return b"".join(lines)


async def _use_socket(door, headers):
    try:
        async with connected(door, headers=headers) as client:
            reply = await client.ask(ROOM, "phx_join", {"broadcasts": True})
            message = reply["status"] == "ok" and await client.message()
            return repr((reply, message, reply["status"] == "ok" and client.shown(ROOM))).encode()
    except aiohttp.WSServerHandshakeError as error:
        return repr(error.headers).encode()


def read_http(door, headers=None):
    request = partial(_request, door.port, headers or {})
    got = [run_bounded(_use_socket(door, headers))]
    for route, queries in GETS.items():
        for path in _paths(route):
            got += [request("GET", f"{path}?{quote(it, '=&')}") for it in ("", *queries)]
    return b"\n".join(got)


def change_by_http(door):
    got = []
    for route, body in CHANGES.items():
        method, pattern = route.split()
        got += [
            _request(door.port, {}, method, f"{it}?enable=true", body) for it in _paths(pattern)
        ]
        got += [_request(door.port, {}, method, it, body) for it in _paths(pattern)]
    return b"\n".join(got)


def use_http(planted):
    return b"".join(read_http(it) + change_by_http(it) for it in (planted.http, planted.privileged))


# -- the other doors -------------------------------------------------------------------------------


def read_dns(planted):
    got = []
    for name in DNS_NAMES:
        for kind in ("A", "AAAA", "SRV", "TXT", "ANY"):
            query = dns.message.make_query(f"{name}.consul", kind)
            got.append(dns.query.tcp(query, "127.0.0.1", DEADLINE, planted.dns.port).to_wire())
    assert any(b"\x7f\0\0\1" in it for it in got)
    return b"\n".join(got)


def read_xds(planted):
    services = [it.partition("/")[0] for it in INSTANCES]
    with Ads(planted.xds_address) as client:
        got = [client.ask(kind, *services) for kind in (LISTENERS, CLUSTERS, ENDPOINTS)]
    assert got[-1].endpoints("web")
    return repr(got).encode()


def read_containers(planted):
    return _request(int(planted.containers.listen.rpartition(":")[2]), {}, "GET", "/metrics")


DOORS = {
    "discoagent-http": use_http,
    "discoagent-dns": read_dns,
    "discoagent-xds": read_xds,
    "discoagent-containers": read_containers,
}

# -- the local API ---------------------------------------------------------------------------------

_EACH = [{"id": f"{it}@a"} for it in INSTANCES]
_TTL = {"kind": "ttl", "interval_ms": 60_000, "id": "exec"}
# The arguments of each request. Those that change something aim at root's instances.
OPERATIONS = {
    **{it: [{}] for it in ("hello", "ping", "status", "members", "services", "datacenters")},
    **{it: [{}] for it in ("list", "topics", "checks", "node-checks", "examine", "settings")},
    **{it: [{}] for it in ("keys", "monitor", "log-level", "seen", "converged", "leave")},
    "at": [{"ms": 2**50}],
    "history": [{}, {"service": "gone"}, {"ended": "instances"}, {"ended": "services"}, *_EACH],
    "get": _EACH,
    "why": [{"node": "a"}, {"node": "b"}],
    "watch": [{}, {"topics": []}],
    "presence": [{"topic": ROOM}],
    "listen": [{"topics": [ROOM]}],
    "broadcast": [{"topic": "other", "event": "said"}],
    "track": [{"topic": "other", "key": "bob"}],
    **{it: [{"topic": ROOM, "id": "x"}] for it in ("retrack", "untrack")},
    "multiplex": [{"kind": "watch"}],
    **{it: [{"stream": 0, "topics": [ROOM]}] for it in ("subscribe", "unsubscribe")},
    "cancel": [{"watch": 0}],
    "more": [],  # it has no answer
    "register": [{"service": "web", "id": "one"}, {"service": "web", "id": "one", "replace": True}],
    **dict.fromkeys(("update", "renew", "drain", "deregister"), _EACH),
    "maint": [{"on": True}, *({"on": True, **it} for it in _EACH)],
    "ttl": [{"word": "pass", **it} for it in _EACH],
    "add-check": [{"check": _TTL, **it} for it in _EACH],
    "remove-check": [{"check": "exec", **it} for it in _EACH],
    "add-node-check": [{"check": _TTL | {"id": "node-exec"}}],
    "remove-node-check": [{"check": "node-exec"}],
    "node-ttl": [{"word": "pass"}],
    "reload": [{"dry_run": True}],
    "door-troubles": [{"door": "dns", "troubles": []}],
    "lookups": [{}, {"unknown_names": True}],
    "report-lookups": [{"via": "socket", "rows": [["web", 1, 0, 0]]}],
    "forget": [{"node": "a"}],
    "change-keys": [{"action": "use", "key": "0" * 16}],
    "traffic": [{}],
    "take-turn": [{"keep": {"web": 1_000}}],
    "change-traffic": [{"action": "resume", "service": "web"}],
    "join": [{"addresses": ["127.0.0.1:1"]}],
}
_LAST_OF_STREAM = {"watch": b"synced", "listen": b"s3cret", "multiplex": b"", "monitor": b""}


def _answers(raw, operation, arguments):
    number = raw.send(operation, **arguments)
    while True:
        _, status, body = raw.answer_to(number)
        assert status != 1 or "is not an argument" not in body["message"], (operation, body)
        yield (packed := msgpack.packb(body))
        if status != 2 or _LAST_OF_STREAM.get(operation, b"\xc1" * 9) in packed:
            return


def read_operations(agent):
    with Raw(agent.socket) as raw:
        requests = [(name, it) for name, each in OPERATIONS.items() for it in each]
        return b"\n".join(answer for it in requests for answer in _answers(raw, *it))


# -- discoctl --------------------------------------------------------------------------------------

READING_COMMANDS = {
    **{it: [""] for it in ("services", "members", "datacenters", "status", "ping", "converged")},
    **{it: [""] for it in ("doctor", "metrics", "lookups", "monitor", "log-level", "version")},
    "list": ["--all", "--all -o wide"],
    "resolve": ["web"],
    "get": [f"{it}@a" for it in INSTANCES],
    "watch": ["--count 0", f"--topic {ROOM} --count 0"],
    "wait": ["web"],
    "presence": ["", ROOM],
    "listen": [f"{ROOM} --count 1"],
    "why": ["a", "--service gone", "gone/gone@a", *(f"{it}@a" for it in INSTANCES)],
    "history": [""],
    "at": ["{now} list --all"],
    "bundle": ["bundle.tar.gz"],
    "dashboard": ["--out page.html"],
    "sd": ["prometheus"],
    "reload": ["--dry-run"],
    "keys": ["status"],
    "traffic": ["list"],
    "render": ["template out --once"],
}
# These change something, or need no agent. `OPERATIONS` has their requests.
OTHER_COMMANDS = {
    *("run", "register", "update", "renew", "check", "ttl", "maint", "drain", "deregister"),
    *("track", "retrack", "untrack", "broadcast", "join", "leave", "forget", "turn"),
    *("keygen", "init", "install-units", "uninstall-units", "dev", "sim", "manual", "schema"),
    "completion",
    "proxy",  # it only watches, as `render` does, and writes names, addresses and weights
}
_TEMPLATE = '{% for name in ["web", "filed"] %}{{ service(name, all=true) }}{% endfor %}'


def _discoctl(home, words):
    """Run a command in this process, which is a fork. Its output is appended to a file."""
    os.chdir(home)
    exit_process = os._exit
    with open("printed", "a", encoding="utf-8") as file:
        for descriptor in (1, 2):
            os.dup2(file.fileno(), descriptor)
        sys.stdout = sys.stderr = file
        sys.argv = ["discoctl", *words]
        os._exit = sys.exit  # `as_user` reports the end
        try:
            return cli.main()
        except SystemExit as end:
            return end.code
        finally:
            os._exit = exit_process


def read_commands(agent, uid, home):
    """`home` is a directory of that user."""
    (home / "template").write_text(_TEMPLATE)
    now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 1))
    for name, each in READING_COMMANDS.items():
        for arguments in each:
            line = ["--socket", agent.socket, name, *arguments.format(now=now).split()]
            code = as_user(uid, partial(_discoctl, home, line))
            assert code in (0, 1, 4), (line, (home / "printed").read_text()[-500:])
            as_user(uid, partial(_discoctl, home, [*line, "-o", "json"]))
    got = []
    for path in sorted(home.iterdir()):
        got.append(path.read_bytes())
        with suppress(gzip.BadGzipFile):
            got.append(gzip.decompress(got[-1]))
        path.unlink()
    return b"\n".join(got)
