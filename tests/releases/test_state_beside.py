"""The previous release opens what this one stores, and resumes from its tokens."""

from itertools import takewhile
from signal import SIGTERM

import pytest

from discoagent import Check, Disco
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE

pytestmark = pytest.mark.releases

CHECKS = [
    Check.ttl("25h", id="daily", initial="passing").packed(),
    Check.http("http://127.0.0.1:1/v1/actuator/health", interval="1h", id="plain").packed(),
]


def test_deadlines_and_plain_paths_over_an_upgrade_and_a_rollback(code_of):
    def instances():
        with Disco(host.socket, timeout=DEADLINE) as disco:
            found = disco.list(all=True)
            return [[(it["id"], it.get("target")) for it in each.checks] for each in found]

    with Site() as site:
        host = site.host("a").start(code_of(PREVIOUS))
        host.ask("register", service="job", lifetime=["static"], checks=CHECKS)
        before = instances()
        for code in (TODAY, code_of(PREVIOUS), TODAY):
            host.stop(SIGTERM)
            host.start(code)

            assert instances() == before != []


def test_a_removed_database_stays_removed_beside_the_sealed_file(code_of):
    with Site() as site:
        host = site.host("a").start(TODAY)
        host.ask("register", service="db", lifetime=["static"])
        host.stop(SIGTERM)
        (host.state / "agent.db").unlink()

        assert host.start(code_of(PREVIOUS)).names() == set()


def test_its_agent_resumes_from_a_token_with_a_scope(code_of):
    with Site() as site:
        host = site.host("a").start(code_of(PREVIOUS))
        with Disco(host.socket, timeout=DEADLINE) as disco:
            disco.register("db", port=1, static=True)
            with disco.watch("db") as watch:
                token = next(it for it in watch if it.kind == "synced").token
            disco.register("db", port=2, static=True)
            with disco.watch("db", from_token=token) as watch:
                missed = takewhile(lambda it: it.kind != "synced", watch)

                assert [(it.kind, it.instance.port) for it in missed] == [("added", 2)]
