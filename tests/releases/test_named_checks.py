"""Releases replicate, show and store checks with ids, and instances with extras."""

import json
from contextlib import nullcontext

import pytest

from discoagent.client import Disco
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check
from tests.agent.registry.test_named_checks import EXTRAS, ttl
from tests.releases.known import RELEASES, UP_TO_0_2
from tests.releases.running import TODAY, Site, send_change
from tests.soak import first_and_last
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases

OPTIONS = {"name": "Wärme", "notes": "two\nlines", "initial": "passing", "deregister_after": "1h"}
CHECKS = [ttl(f"service:Order API:{n}", **OPTIONS) for n in range(64)]


@pytest.mark.parametrize("release", first_and_last(RELEASES), ids=str)
def test_a_mixed_cluster_and_a_rollback(code_of, release):
    code, name = code_of(release), "shop/shop@a"
    with Site() as site:
        new, old = site.cluster(TODAY, code)
        with Disco(new.socket, timeout=DEADLINE) as disco:
            made = disco.register("shop", static=True, check=CHECKS, **EXTRAS).instance
            disco.register("ends", check=ttl("a", initial="critical", deregister_after="100ms"))
            wait_until(lambda: not disco.list("ends", all=True))
        send_change(new, "mark", [old])

        for host in (new, old):
            shown = json.loads(code.discoctl(host, "get", name, "-o", "json"))
            assert [it["id"] for it in shown["checks"]] == [it.id for it in CHECKS]
            assert "passing" in code.discoctl(host, "get", name, "-o", "table")
        assert "check-expired" in code.discoctl(new, "history", "ends", "-o", "table")
        assert old.dropped() == {}
        with Disco(old.socket, timeout=DEADLINE) as disco:
            assert disco.list("shop") == [made]
            disco.register("plain", check=Check.ttl("1h")).ttl("pass")
            for option in ({"keep_checks": True}, {"check": CHECKS[0]}, {"tag_override": True}):
                with pytest.raises(InvalidRequest) if release in UP_TO_0_2 else nullcontext():
                    disco.register("optional", **option).close()

        for then in (code, TODAY) if release.rollback else ():
            new.stop()
            new.start(then)
            with Disco(new.socket, timeout=DEADLINE) as disco:
                assert disco.list("shop") == [made]
            send_change(new, "later" if then is code else "latest", [old])


@pytest.mark.parametrize("release", UP_TO_0_2, ids=str)
def test_its_library_registers_again_without_harm_to_checks_that_it_cannot_name(code_of, release):
    """The library has seen the added checks, and repeats them without their ids."""
    with Site() as site:
        host = site.host("a").start(TODAY)
        application = host.application(code_of(release))
        application("hold_plain")
        for check in CHECKS[:2]:
            host.ask("add-check", id="plain", check=check.packed())
        before = application("refresh_plain")

        host.stop()
        host.start(TODAY)

        assert application("refresh_plain") == before
        assert [it["id"] for it in before["checks"]] == [it.id for it in CHECKS[:2]]
