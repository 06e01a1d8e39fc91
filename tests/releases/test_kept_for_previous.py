"""What today's code does only for 0.19.0. Delete it with these tests after 0.20.0."""

import subprocess
import sys
from dataclasses import replace

import pytest

from discoagent import Check, Disco
from tests.agent.harness import Raw
from tests.doors.door import ask
from tests.processes import Running
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases

WITHOUT_FLAPPING = """
from discoagent.model import check
held = check.held
check.held = lambda *a, **k: {n: it for n, it in held(*a, **k).items() if n != "flapping"}
"""
PRINTS_SUFFIXES = """
from discoagent.mesh.links import Link
Link.greeted = lambda _, suffixes: print(f"suffixes={suffixes}", flush=True)
"""
UPDATES_ON_REQUEST = """
import contextlib, sys, discoagent
web = discoagent.Disco(sys.argv[1], timeout=float(sys.argv[2])).register("web", id="web")
print("registered", flush=True)
input()
with contextlib.suppress(discoagent.DiscoError):
    web.update(port=81)
print("done", flush=True)
"""
ALIASES = """
import discoagent.checks, discoagent.client.calls
print(discoagent.checks.Check is discoagent.Check)
print(discoagent.client.calls.Spec is discoagent.client.Spec)
"""


@pytest.mark.parametrize("reader", ["previous", "today"])
def test_only_the_previous_release_needs_flapping(code_of, reader):
    """Today's agent must do without it, so that the next release can leave it out."""
    codes = {
        "previous": (TODAY, code_of(PREVIOUS)),
        "today": (replace(TODAY, prelude=WITHOUT_FLAPPING), TODAY),
    }
    with Site() as site:
        owner, peer = site.cluster(*codes[reader])
        with Disco(owner.socket, timeout=DEADLINE) as disco:
            disco.register("web", id="web", static=True, check=Check.ttl("1h")).ttl("pass")
            wait_until(lambda: "web/web@a" in peer.names())

            assert ("flapping" in disco.get("web/web").checks[0]) == (reader == "previous")
        assert peer.dropped() == {}


def test_offers_keep_a_replaced_process_from_changing_its_successor(code_of):
    with Site() as site:
        (host,) = site.cluster(TODAY)
        argv = [sys.executable, "-P", "-c", UPDATES_ON_REQUEST, host.socket, str(DEADLINE)]
        with Running(argv, code_of(PREVIOUS).environment, subprocess.PIPE) as replaced:
            replaced.line("^registered")
            with Disco(host.socket, timeout=DEADLINE) as disco:
                disco.register("web", id="web", port=82, replace=True)
                print(file=replaced.process.stdin, flush=True)
                replaced.line("^done")

                assert disco.get("web/web").port == 82


def test_a_greeting_says_that_routing_ids_may_have_a_suffix(code_of):
    with Site() as site:
        _, previous = site.cluster(TODAY, replace(code_of(PREVIOUS), prelude=PRINTS_SUFFIXES))

        assert previous.agent.line(r"^suffixes=(\w+)")[1] == "True"


def test_the_aliases_of_its_reference(code_of):
    for code in code_of(PREVIOUS), TODAY:
        assert code.run([sys.executable, "-P", "-c", ALIASES]).split() == ["True", "True"]


def test_its_agent_lacks_the_arguments_only_and_limit(code_of):
    with Site() as site:
        (host,) = site.cluster(code_of(PREVIOUS))
        with Disco(host.socket, timeout=DEADLINE) as disco:
            for port in (1, 2, 3):
                disco.register("Web", id=f"w{port}", port=port, static=True)

            assert disco._resolver.of_host(("web",), fresh=True).services == {"Web"}
        events = ask(host.door(TODAY, "discoagent-http"), "/v1/history?limit=2").json
        assert [it["instance"]["port"] for it in events] == [2, 3]
        assert '"kind":"added"' in TODAY.discoctl(host, "dashboard", "--out", "-")


def test_a_watch_learns_that_a_rollback_has_undone_a_pause(code_of):
    """The previous release restores the instance without an event, so its log must not continue."""
    with Site() as site:
        host = site.host("a").start(TODAY)
        host.ask("register", service="api", lifetime=["static"])
        host.ask("change-traffic", action="pause", service="api", force=True)
        host.wait_caught_up()  # a step that changes no stored entry
        with Raw(host.socket) as raw:
            token = raw.watch("api").until(lambda it: it.kind == "synced").token
        host.stop()

        with Raw(host.start(code_of(PREVIOUS)).socket) as raw:
            missed = raw.watch("api", token=token).present()

        assert [it.instance.state for it in missed if it.instance] == ["passing"]
