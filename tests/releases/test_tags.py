"""Releases take instances with more and longer tags than they would register."""

import json

import dns.message
import dns.query
import pytest

from tests.doors.door import ask
from tests.releases.known import UP_TO_0_2
from tests.releases.running import TODAY, Site, send_change
from tests.soak import first_and_last
from tests.waiting import DEADLINE

pytestmark = pytest.mark.releases

TAGS = ["rule=" + "x" * 5_000, *(f"t{n}" for n in range(1_500))]


@pytest.mark.parametrize("release", first_and_last(UP_TO_0_2), ids=str)
def test_its_agent_client_doors_and_store(code_of, release):
    code = code_of(release)

    def tags_at(host):
        return json.loads(code.discoctl(host, "get", "shop/shop-80@a", "-o", "json"))["tags"]

    with Site() as site:
        new, old = site.cluster(TODAY, code)
        new.ask("register", service="shop", port=80, tags=TAGS, lifetime=["static"])
        send_change(new, "mark", [old])

        assert tags_at(old) == tags_at(new) == TAGS
        assert old.dropped() == {}
        if release.rollback:
            (row,) = ask(
                old.door(code, "discoagent-http"), "/v1/health/service/shop?tag=t1499"
            ).json
            assert row["Service"]["Tags"] == TAGS
            query = dns.message.make_query("t1499.shop.service.consul", "A")
            assert dns.query.udp(
                query, "127.0.0.1", DEADLINE, old.door(code, "discoagent-dns")
            ).answer

            new.stop()
            assert tags_at(new.start(code)) == TAGS
