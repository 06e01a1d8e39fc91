"""Each interface counts its callers, and nothing counts for a service that nobody uses."""

import asyncio
import http.client
import sys
from contextlib import ExitStack, closing

import pytest

from discoagent import Disco
from discoagent.aio import AsyncDisco
from discoagent.doors.xds.messages import ENDPOINTS
from tests.adapters.callers import CALLERS
from tests.agent.harness import scratch_directory
from tests.agent.lookups.reading import counted
from tests.agent.sites import Sites
from tests.cli.ctl import ARGV
from tests.doors.backends import backend
from tests.doors.dns_door import DnsDoor
from tests.doors.door import Host, HttpDoor
from tests.doors.xds.ads import Ads
from tests.processes import Running, isolated
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

# The service that each interface asks for, and what the agent must show for it.
EXPECTED = {
    ("sync", "socket"): (3, 0, 0),
    ("async", "socket"): (1, 0, 0),
    **{(name, "socket"): (1, 0, 0) for name in CALLERS},
    ("discoctl", "socket"): (2, 0, 0),
    ("watch", "socket"): (1, 0, 1),
    ("render", "socket"): (1, 0, 1),
    ("render-once", "socket"): (1, 0, 0),
    ("native", "http"): (4, 1, 0),
    ("stream", "http"): (1, 0, 1),
    ("envoy", "http"): (2, 0, 0),
    ("Consul", "http"): (4, 1, 0),
    ("blocking", "http"): (1, 0, 1),
    ("Dns", "dns"): (8, 1, 0),
    ("xds", "xds"): (2, 0, 2),
}
SERVICES = [*(name for name, _ in EXPECTED), "unused"]


class Users(ExitStack):
    """A host with all doors, and a user of one service for each interface."""

    def __enter__(self):
        with ExitStack() as undo:
            undo.push(super().__enter__())
            self._directory = self.enter_context(scratch_directory())
            self.host = self.enter_context(Host(self._directory))
            self.socket, port = self.host.agent.socket, self.enter_context(backend("up"))
            for name in SERVICES:
                self.host.disco.register(name, port=port, address="127.0.0.1", tags=["v1"])
            self.dns = self.enter_context(DnsDoor(self.socket)).ready()
            argv = [sys.executable, "-m", "discoagent.doors.xds", "--socket", self.socket]
            xds = self.enter_context(Running([*argv, *isolated("--listen", "127.0.0.1:0")]))
            self._xds_address = xds.line(r"^ready listen=(\S+)$")[1]
            wait_until(lambda: len(self.host.door.ask("/v1/services").json) == len(SERVICES))
            self.followers = self.enter_context(ExitStack())
            undo.pop_all()
        return self

    def discoctl(self, *words):
        return Running([*ARGV, "--socket", self.socket, *words])

    def use_libraries(self):
        disco = self.host.disco
        assert disco.list("sync") == [disco.resolve("sync")] == [disco.get("sync")]

        async def resolve():
            async with AsyncDisco(self.socket, timeout=DEADLINE) as client:
                await client.resolve("async")

        asyncio.run(resolve())
        for name, caller in CALLERS.items():
            with caller(self.socket) as call:
                assert call("GET", f"http://v1.{name}.service.disco.internal/").text == "up"

    def use_commands(self):
        for name in ("render", "render-once"):
            (self._directory / name).write_text(f"{{{{ service({name!r}) | length }}}}\n")
        out = self._directory / "out"
        self.followers.enter_context(self.discoctl("render", self._directory / "render", out))
        self.followers.enter_context(self.discoctl("watch", "watch"))
        once = "render", self._directory / "render-once", "-", "--once"
        for words in (("list", "discoctl"), ("wait", "discoctl"), once):
            with self.discoctl(*words) as command:
                assert command.code() == 0

    def use_http(self):
        ask = self.host.door.ask
        for path in ("instances?service=native", "resolve/native", "sd/prometheus?service=native"):
            assert ask(f"/v1/{path}").json
        assert ask("/v1/instances?service=native&tag=v2").json == []
        wanted = {"resource_names": ["envoy"]}
        wanted["version_info"] = ask("/v3/discovery:endpoints", "POST", wanted).json["version_info"]
        assert ask("/v3/discovery:endpoints", "POST", wanted).status == 304
        for path in ("health/service/consul", "health/service/consul", "catalog/service/Consul"):
            assert ask(f"/v1/{path}").json
        assert ask("/v1/health/service/consul?tag=v2").json == []
        index = ask("/v1/health/service/blocking").headers["X-Consul-Index"]
        for path in (f"/v1/health/service/blocking?index={index}", "/v1/watch?service=stream"):
            connection = http.client.HTTPConnection("127.0.0.1", self.host.door.port)
            self.followers.enter_context(closing(connection)).request("GET", path)

    def use_dns_and_xds(self):
        for name in [*["dns.service"] * 4, "v1.dns.service", "dns.service.dc1"]:
            assert self.dns.addresses(name)
        assert self.dns.ask("_dns._tcp.service", "SRV", tcp=True).answer
        assert not self.dns.addresses("v2.dns.service")
        client = self.followers.enter_context(Ads(self._xds_address))
        assert client.ask(ENDPOINTS, "xds", "v1.xds.service.consul").endpoints("xds")

    def look_at_everything(self):
        """Do what the dashboard, an operator and a resolver do, without asking for a service."""
        disco = self.host.disco
        name = next(it.name for it in disco.list() if it.service == "unused")
        assert disco.services()
        assert disco.get(name)
        for path in ("instances", f"instances/{name}", f"why/{name}", "catalog/services"):
            assert self.host.door.ask(f"/v1/{path}").status == 200
        for name in ("a.node", "service", "unused.service.consul", "unused"):
            self.dns.ask(name)


def following(socket):
    return {key: it[2] for key, it in counted(socket).items() if it[2]}


def test_each_interface_shows_as_a_user_and_its_followers_outlast_a_restart():
    with Users() as users:
        users.look_at_everything()
        users.use_libraries()
        users.use_commands()
        users.use_http()
        users.use_dns_and_xds()

        wait_for(lambda: counted(users.socket), EXPECTED)
        assert counted(users.socket, "unused") == {}
        sample = 'discoagent_lookups_total{service="Dns",via="dns",caller="",found="true"} 7'
        for text in (users.host.disco.metrics(), users.host.door.ask("/metrics").body.decode()):
            assert sample in text.splitlines()
            assert 'discoagent_followers{service="xds",via="xds",caller=""} 2' in text.splitlines()
        before = following(users.socket)
        users.host.restart_agent()
        wait_for(lambda: counted(users.socket), {key: (0, 0, it) for key, it in before.items()})
        users.followers.close()
        wait_for(lambda: following(users.socket), {})


def wait_for(read, expected):
    """Wait for a value, and show the difference if it does not come."""
    try:
        wait_until(lambda: read() == expected)
    except AssertionError:
        assert read() == expected


def test_a_lookup_in_another_datacenter_counts_once_and_on_the_callers_host():
    with Sites("east", "west") as sites, ExitStack() as stack:
        here, there = sites["east"]["a"], sites["west"]["a"]
        with Disco(there.socket, timeout=DEADLINE) as disco:
            for name in ("socket", "native", "consul", "dns"):
                disco.register(name, port=80, address="127.0.0.1", static=True)
        door = stack.enter_context(HttpDoor(here.socket))
        dns = stack.enter_context(DnsDoor(here.socket)).ready()
        disco = stack.enter_context(Disco(here.socket, timeout=DEADLINE))
        wait_until(lambda: len(disco.list(dc="west")) == 4)

        watch = stack.enter_context(disco.watch("socket", dc="west"))
        assert [next(watch).kind, next(watch).kind] == ["added", "synced"]
        assert disco.list("socket", failover=True)
        assert door.ask("/v1/resolve/native?dc=west").json
        assert dns.addresses("dns.service.west")
        index = door.ask("/v1/health/service/consul?dc=west").headers["X-Consul-Index"]
        blocking = stack.enter_context(closing(http.client.HTTPConnection("127.0.0.1", door.port)))
        blocking.request("GET", f"/v1/health/service/consul?dc=west&index={index}")

        expected = {("socket", "socket"): (2, 0, 1), ("native", "http"): (1, 0, 0)}
        expected |= {("consul", "http"): (1, 0, 1), ("dns", "dns"): (1, 0, 0)}
        wait_for(lambda: counted(here.socket), expected)
        assert counted(there.socket) == {}


def test_a_gateway_shows_what_other_datacenters_hold_by_name():
    with (
        Sites("east", "west", agents=(), export=["Legacy", "idle", "typo"]) as sites,
        sites["east"]["g1"].raw() as east,
        sites["west"]["g1"].raw() as west,
    ):
        for name in ("Legacy", "idle", "private"):
            west.register(name, port=80, lifetime=["static"])
        wait_until(lambda: len(east.list(dc="west")) == 2)
        assert east.list("typo", "private", dc="west") == []
        assert counted(sites["west"]["g1"].socket) == {}

        assert east.list("Legacy", dc="west")
        assert counted(sites["west"]["g1"].socket) == {("Legacy", "gateway"): (0, 0, 1)}

        west.ask("deregister", id="Legacy/Legacy-80")
        assert counted(sites["west"]["g1"].socket) == {}
        assert west.refusal("report-lookups", via="gateway").field == "via"
