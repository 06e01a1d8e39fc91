"""Two hosts, of which `a` has all doors, and a distinct secret in each place that may hold one.

A secret that begins with `s3cret-host` must stay with the operators of `a`. One that begins with
`s3cret-group` is for each member of the socket's group, on any host. Nobody may see a key.
"""

import base64
import grp
import json
import os
import re
import sys
from contextlib import ExitStack

import pytest
from zmq.utils import z85

from discoagent import Check, Disco
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.containers.door import ContainersDoor
from tests.doors.containers.mock_engine import MockEngine
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor, ask
from tests.doors.tls_door import READ_TOKEN, TOKEN, TlsDoor, write_secret
from tests.ports import free_address
from tests.processes import Running, isolated
from tests.waiting import DEADLINE, wait_until

MEMBER, OUTSIDER = 65_534, 4_002  # each has the group with its own number
ROOM = "room"  # a topic whose name everyone knows
JOIN = [
    "exec=true --token s3cret-host-join-argument",
    "exec=TOKEN=s3cret-host-join-variable true",
    "exec=sh -c 'echo s3cret-host-join-stderr >&2; exit 3'",
    "exec=echo s3cret-host-join-stdout:x",
]
SERVICE_FILE = """
[[check]]
id = "node-exec"
exec = ["sh", "-c", "echo s3cret-host-node-output; exit 1", "s3cret-host-node-argument"]
initial = "passing"

[[check]]
id = "node-http"
http = "{door}/ui?key=s3cret-host-node-query"
header = {{ X-Key = "s3cret-host-node-header" }}

[[service]]
name = "filed"
[[service.check]]
exec = "PASSWORD=s3cret-host-file-variable true"
initial = "passing"
[[service.check]]
exec = "echo s3cret-host-file-shell ; exit 2"
initial = "passing"
[[service.check]]
http = "http://user:s3cret-host-file-password@{closed}/?key=s3cret-host-file-query"
initial = "passing"
"""
CONSUL_FILE = {"name": "ported", "check": {"args": ["true", "s3cret-host-args"], "interval": "5s"}}
QUOTED_IN_AN_ERROR = {"name": "quoted", "check": "true s3cret-host-quoted"}
INVALID_FILE = """
[[service]]
name = "wrong"
check = [{ http = "htp://a/s3cret-host-invalid-path?s3cret-host-invalid" }]
"""
BROADCASTS = f"""
import sys, time, discoagent
with discoagent.Disco(sys.argv[1], timeout={DEADLINE}) as disco:
    while True:
        disco.broadcast({ROOM!r}, "s3cret-group-event", {{"text": "s3cret-group-payload"}})
        time.sleep(0.05)
"""


class Planted(ExitStack):
    """The agents `a` and `b`, and the doors of `a`. Only `http` has an ordinary user."""

    def __enter__(self):
        with ExitStack() as undo:
            undo.push(super().__enter__())
            self.directory = self.enter_context(scratch_directory())
            self._keys = {it: ClusterKey.new() for it in ("cluster", "wan", "installed")}
            self._start_agents()
            self._start_doors()
            with Disco(self.a.socket, timeout=DEADLINE) as disco:
                self._plant_in_files(disco)
                self._plant_by_requests(disco)
                self._plant_in_lookups(disco)
                wait_until(lambda: _has_run_everything(disco))
            with self.a.raw() as raw:
                nodes = raw.ask("converged", wait_ms=round(DEADLINE * 1000))["nodes"]
                assert [state for _, state, _ in nodes] == ["same"]
            self.enter_context(Running([sys.executable, "-c", BROADCASTS, self.a.socket]))
            undo.pop_all()
        return self

    def _start_agents(self):
        try:
            group = grp.getgrgid(MEMBER).gr_name
        except KeyError:
            pytest.skip(f"missing: a group with the number {MEMBER}")
        for name in ("cluster", "wan"):
            write_new(self.directory / f"{name}.key", self._keys[name])
        flags = ["--key-file", str(self.directory / "cluster.key")]
        settings = {"socket_group": group, "log_level": "debug"}
        self.b = self.enter_context(
            start_agent(self.directory, "b", settings=settings, arguments=flags)
        )
        file = self.directory / "agent.toml"
        file.write_text(
            f'datacenter = "dc1"\njoin = {json.dumps([self.b.bind, *JOIN])}\n'
            f'[gateway]\nlisten = "{free_address()}"\nkey_file = "wan.key"\n'
        )
        flags += ["--config", str(file)]
        self.a = self.enter_context(start_agent(self.directory, settings=settings, arguments=flags))

    def _start_doors(self):
        socket, start = self.a.socket, self.enter_context
        group = {"DOOR_GROUP": str(MEMBER)}
        self.http = start(HttpDoor(socket, module="tests.doors.unprivileged", variables=group))
        self.privileged = start(HttpDoor(socket, module="tests.doors.http.telling_routes"))
        self.with_tokens = start(TlsDoor(socket, self.directory, {"token_file": "token"}))
        self.dns = start(DnsDoor(socket)).ready()
        argv = [sys.executable, "-m", "discoagent.doors.xds", "--socket", socket]
        xds = start(Running([*argv, *isolated("--listen", "127.0.0.1:0")]))
        self.xds_address = xds.line(r"^ready listen=(\S+)$")[1]
        self._engine = start(MockEngine(self.directory / "engine.sock"))
        self.containers = start(ContainersDoor(socket, self._engine.path)).ready()

    def _plant_in_files(self, disco):
        door = f"http://127.0.0.1:{self.http.port}"
        services = self.directory / "services.d"
        services.mkdir()
        write_secret(services / "filed.toml", SERVICE_FILE.format(door=door, closed=free_address()))
        write_secret(services / "ported.json", json.dumps({"service": CONSUL_FILE}))
        disco.reload()
        write_secret(services / "wrong.toml", INVALID_FILE)
        write_secret(services / "quoted.json", json.dumps({"service": QUOTED_IN_AN_ERROR}))
        assert disco.reload()["problems"]

    def _plant_by_requests(self, disco):
        url = f"http://127.0.0.1:{self.http.port}/ui"
        private = {"header": {"X-Key": "s3cret-host-header"}, "body": "s3cret-host-body"}
        checks = [
            Check.exec(["sh", "-c", "echo s3cret-host-output", "s3cret-host-argument"], id="exec"),
            Check.http(f"{url}?key=s3cret-host-query#s3cret-host-fragment", id="http"),
            Check.ttl("1h", id="ttl"),
        ]
        web = {"id": "one", "address": "127.0.0.1", "port": 80, "tags": ["v1"], "static": True}
        disco.register("web", check=checks, **web).ttl("pass", "s3cret-host-note", check="ttl")
        posting = Check.http(url, method="POST", initial="passing", **private)
        paths = f"{url}/ping/s3cret-host-path", "http://127.0.0.1:1/s3cret-host-slash@host/"
        failing = [posting, *(Check.http(it, initial="passing") for it in paths)]
        disco.register("posting", check=failing, static=True)
        disco.deregister(
            disco.register("gone", check=Check.exec(["true", "s3cret-host-gone"])).name
        )

        native = {"ttl": "1h", "checks": [{"http": f"{url}?key=s3cret-host-native-query"}]}
        check = {"HTTP": f"{url}?key=s3cret-host-consul-query", "Interval": "5s"}
        consul = {"Name": "consul", "Check": check | {"Header": {"X": ["s3cret-host-consul-key"]}}}
        for path, body in (("instances/native/native", native), ("agent/service/register", consul)):
            assert ask(self.http.port, f"/v1/{path}", "PUT", body).status == 200
        labels = {"SERVICE_NAME": "boxed", "SERVICE_CHECK_HTTP": "/ui?key=s3cret-host-label"}
        self._engine.run("box", labels, ports={"80/tcp": [f"127.0.0.1:{self.http.port}"]})

        disco.track(ROOM, "s3cret-group-key", {"status": "s3cret-group-meta"}, static=True)
        disco.track("s3cret-group-topic", "alice", static=True)
        disco.untrack(ROOM, disco.track(ROOM, "s3cret-group-former-key").ref)
        with self.a.raw() as raw:
            raw.ask("change-keys", action="install", key=self._keys["installed"].word)

    def _plant_in_lookups(self, disco):
        """A resolver's search list turns any host name that a user visits into such a name."""
        self.dns.ask("s3cret-host-visited.service")
        ask(self.http.port, "/v1/health/service/s3cret-host-asked")
        disco.list("s3cret-host-listed")
        wait_until(lambda: len(self.secrets_in(repr(disco.lookups()).encode())) == 3)

    def secrets_in(self, data):
        """Return the names of the secrets that these bytes have, in any form that we use."""
        found = {it.decode() for it in re.findall(rb"s3cret[a-z-]*", data)}
        raw = {name: it.secret for name, it in self._keys.items()}
        raw |= {f"node {it.node}": (it.state / "node.key").read_bytes()[:32] for it in self.agents}
        forms = {
            f"key: {name}": [key, key.hex().encode(), z85.encode(key), base64.b64encode(key)[:42]]
            for name, key in raw.items()
        }
        forms["key: TLS"] = (self.directory / "http.key").read_bytes().splitlines()[2:3]
        forms["tokens"] = [TOKEN.encode(), READ_TOKEN.encode()]
        forms["basic authentication"] = [base64.b64encode(b"user:s3cret-host-file-password")]
        return found | {name for name, each in forms.items() if any(it in data for it in each)}

    @property
    def agents(self):
        return self.a, self.b

    def writable(self, uid):
        """Return a directory that belongs to a user."""
        directory = self.directory / f"home-{uid}"
        directory.mkdir(exist_ok=True)
        os.chown(directory, uid, uid)
        return directory


def _has_run_everything(disco):
    """Results matter too: a reason or an output may repeat a secret."""
    found = {it.service: disco.get(it.name) for it in disco.list(all=True)}
    checks = [check for it in found.values() for check in (*it.checks, *it.node_checks)]
    has_run = all(it["state"] != "pending" for it in checks)
    failing = [*found["filed"].checks, *found["posting"].checks]
    has_failed = all(it["state"] == "critical" for it in failing)
    errors = [it["error"] for it in disco.status()["join"][1:]]
    return "boxed" in found and has_run and has_failed and all(errors[1:])
