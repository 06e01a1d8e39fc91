"""Releases beside a node with a maintenance and checks, and after a rollback of that node."""

import json
import signal

import dns.message
import dns.query
import pytest

from discoagent.model.check import Check
from tests.agent.harness import Raw
from tests.processes import Running, isolated
from tests.releases.known import RELEASES, UP_TO_0_2
from tests.releases.running import TODAY, Site, send_change
from tests.soak import first_and_last, in_turn
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases

DISK = Check.ttl("1h", id="disk", initial="passing").packed()


def listed(code, host):
    """Return the states of the instances of `web`, as the `discoctl` of some code shows them."""
    found = json.loads(code.discoctl(host, "list", "web", "--all", "-o", "json"))
    return [(it["state"], it["maint"] and it["maint"]["reason"]) for it in found]


def member(host, node):
    return next(it for it in host.ask("members")["members"] if it["node"] == node)


def resolver(site, code, host):
    """Start the DNS door of some code, if it has one; return whether it has an address of `web`."""
    if not (code.root / "discoagent/doors/dns").exists():
        return None
    argv = [
        *code.command("discoagent-dns"),
        *isolated("--socket", host.socket),
        "--listen",
        "127.0.0.1:0",
    ]
    door = site.enter_context(Running(argv, code.environment))
    port = int(door.line(r"^ready listen=\S+:(\d+)")[1])
    query = dns.message.make_query("web.service.consul", "A")
    return lambda: bool(dns.query.udp(query, "127.0.0.1", DEADLINE, port).answer)


@pytest.mark.parametrize("release", first_and_last(RELEASES), ids=str)
def test_a_release_drops_the_instances(code_of, release):
    code = code_of(release)
    with Site() as site:
        new, old = site.cluster(TODAY, code)
        web = send_change(new, "web", [old])
        resolves = resolver(site, code, old)
        for operation, arguments, shown in (
            ("add-node-check", {"check": DISK}, ("passing", None)),
            ("node-ttl", {"word": "fail"}, ("critical", None)),
            ("node-ttl", {"word": "pass"}, ("passing", None)),
            ("maint", {"on": True, "reason": "disk"}, ("maint", "disk")),
        ):
            new.ask(operation, **arguments)
            new.ask("seen", wait_ms=int(DEADLINE * 1000))
            usable = shown[0] == "passing"
            assert listed(code, old) == listed(code, new) == [shown]
            with Raw(old.socket) as raw:
                assert [it.name for it in raw.list(usable=True)] == [web] * usable
            wait_until(lambda: resolves is None or resolves() == usable)  # noqa: B023
        assert "a" in code.discoctl(new, "members")
        assert old.dropped() == new.dropped() == {}


@pytest.mark.parametrize("release", UP_TO_0_2[-1:], ids=str)
def test_a_newcomer_that_has_the_record_from_a_release(code_of, release):
    """The release passes it on without the health, so the node repeats it."""
    with Site() as site:
        new, old = site.cluster(TODAY, code_of(release))
        new.ask("add-node-check", check=DISK)
        send_change(new, "web", [old])
        new.agent.signal(signal.SIGSTOP)
        try:
            late = site.host("c").start(TODAY, "--join", old.bind)
            wait_until(lambda: "web/web@a" in late.names())
        finally:
            new.agent.signal(signal.SIGCONT)

        assert wait_until(lambda: member(late, "a")["checks"])[0]["id"] == "disk"


@pytest.mark.parametrize(
    ("release", "end"),
    in_turn([it for it in UP_TO_0_2 if it.rollback], [signal.SIGTERM, signal.SIGKILL]),
    ids=str,
)
def test_a_rollback(code_of, release, end):
    """The checks no longer count, and the maintenance becomes that of each instance."""
    code = code_of(release)
    with Site() as site:
        host = site.host("a").start(TODAY)
        for name in ("one", "two"):
            host.ask("register", service="web", id=name, lifetime=["static"])
        host.ask("add-node-check", check=DISK)
        host.ask("node-ttl", word="fail")
        host.stop(end)
        assert listed(code, host.start(code)) == [("passing", None)] * 2

        host.stop()
        host.start(TODAY).ask("maint", on=True, reason="disk")
        host.stop(end)
        assert listed(code, host.start(code)) == [("maint", "disk")] * 2
        host.ask("maint", on=False, id="one")
        host.stop()

        for _ in range(2):
            assert listed(TODAY, host.start(TODAY)) == [("passing", None), ("maint", "disk")]
            assert (member(host, "a")["maint"], member(host, "a")["checks"]) == (None, [])
            host.ask("maint", on=True)
            host.ask("maint", on=False, node_only=True)
            host.stop()
