"""Releases read checks with options that they do not know."""

import json
import socket

import pytest

from discoagent.errors import InvalidRequest
from discoagent.model.check import Check
from tests.releases.known import RELEASES, UP_TO_0_2
from tests.releases.running import TODAY, Site, send_change
from tests.waiting import wait_until

pytestmark = pytest.mark.releases

OPTIONS = {"tls_server_name": "shop.example", "tls_skip_verify": True}
WITHOUT_THEM = [it for it in RELEASES if it.version == "0.1.0"]


@pytest.mark.parametrize("release", WITHOUT_THEM, ids=str)
def test_the_options_for_tls(code_of, release):
    """Its agent replicates them, its client shows them, and its store opens with them."""
    code = code_of(release)
    with Site() as site:
        new, old = site.cluster(TODAY, code)
        url = f"https://{new.bind.rpartition(':')[0]}:1/"  # this test's own address, and no server
        what = {"service": "shop", "lifetime": ["static"]}
        what["checks"] = [Check.http(url, interval="100ms", **OPTIONS).packed()]
        name = "shop/shop@a"
        new.ask("register", **what)
        send_change(new, "mark", [old])

        for host in (new, old):
            (check,) = json.loads(code.discoctl(host, "get", name, "-o", "json"))["checks"]
            assert check.items() >= OPTIONS.items()
        assert url in code.discoctl(new, "get", name, "-o", "table")
        assert old.dropped() == {}
        with pytest.raises(InvalidRequest, match="tls_server_name"):
            old.ask("register", **what)
        old.ask("register", **what | {"checks": [Check.http(url).packed()]})

        if release.rollback:
            new.stop()
            new.start(code)
            wait_until(lambda: new.ask("get", id=name)["checks"][0]["output"])
            assert "refused" in new.ask("get", id=name)["checks"][0]["output"]


@pytest.mark.parametrize("release", UP_TO_0_2, ids=str)
def test_headers(code_of, release):
    """Its agent refuses them, and does not publish those in the store after a rollback."""
    code = code_of(release)
    with Site() as site:
        new, old = site.cluster(TODAY, code)
        at = f"{new.bind.rpartition(':')[0]}:1/"  # this test's own address, and no server
        for check in (
            Check.http(f"http://ann:s3cret@{at}"),
            Check.http(f"http://{at}", header={"X-Key": "s3cret"}),
        ):
            what = {"service": "shop", "lifetime": ["static"], "checks": [check.packed()]}
            with pytest.raises(InvalidRequest, match="'header'"):
                old.ask("register", **what)
        new.ask("register", **what)
        send_change(new, "mark", [old])

        if release.rollback:
            new.stop()
            assert b"s3cret" in (new.state / "agent.db").read_bytes()
            new.start(code)
            wait_until(lambda: new.ask("get", id="shop/shop@a")["checks"][0]["output"])
            send_change(new, "later", [old])
        for host in (new, old):
            assert "s3cret" not in repr(host.ask("get", id="shop/shop@a"))
        old.stop()
        assert not any(b"s3cret" in it.read_bytes() for it in old.state.iterdir() if it.is_file())
        assert "s3cret" not in repr(site.logs)


@pytest.mark.parametrize("release", UP_TO_0_2, ids=str)
def test_grpc_and_long_intervals(code_of, release):
    """Its agent replicates them. After a rollback it connects to the port of a `grpc` check."""
    code = code_of(release)
    with Site() as site, socket.create_server(("127.0.0.1", 0)) as server:
        new, old = site.cluster(TODAY, code)
        target = f"127.0.0.1:{server.getsockname()[1]}/shop.Cart"
        checks = [Check.grpc(target, "100ms", tls=True).packed(), Check.ttl("48h").packed()]
        new.ask("register", service="shop", lifetime=["static"], checks=checks)
        send_change(new, "mark", [old])

        for host in (new, old):
            assert f"grpc:{target}" in code.discoctl(host, "get", "shop/shop@a", "-o", "table")
        assert old.dropped() == {}

        if release.rollback:
            new.stop()
            new.start(code)
            wait_until(lambda: new.ask("get", id="shop")["checks"][0]["output"] == "connected")
            send_change(new, "later", [old])
            assert "shop/shop@a" in old.names()


@pytest.mark.parametrize("release", [it for it in UP_TO_0_2 if it.rollback], ids=str)
def test_a_check_cannot_write_through_its_door(code_of, release):
    """The door is not restarted with the agent, and does not know the header of today's checks."""
    with Site() as site:
        new = site.host("a").start(TODAY)
        port = new.door(code_of(release), "discoagent-http")
        header = {"Origin": f"http://127.0.0.1:{port}", "Sec-Fetch-Site": "none"}
        options = {"method": "PUT", "header": header}
        checks = [
            Check.http(f"http://127.0.0.1:{port}{path}", "1h", "30s", body=body, **options).packed()
            for path, body in (
                ("/v1/%69nstances/made/one", '{"ttl": "1h"}'),
                ("/v1/agent/service/register", '{"Name": "made"}'),
            )
        ]
        new.ask("register", service="spy", lifetime=["static"], checks=checks)
        wait_until(lambda: all(it["output"] for it in new.ask("get", id="spy")["checks"]))

        assert [it["output"][:3] for it in new.ask("get", id="spy")["checks"]] == ["403", "403"]
