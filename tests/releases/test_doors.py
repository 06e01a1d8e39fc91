"""The doors of the previous release at today's agent, and the reverse."""

import dns.message
import dns.query
import pytest

from discoagent.doors.xds.messages import ENDPOINTS
from tests.doors.door import ask
from tests.doors.xds.ads import Ads
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.releases

WEB = {"Name": "web", "Address": "10.0.0.1", "Port": 80, "Check": {"CheckID": "beat", "TTL": "1h"}}


def addresses(port):
    query = dns.message.make_query("web.service.consul", "A")
    answer = dns.query.udp(query, "127.0.0.1", port=port, timeout=DEADLINE).answer
    return [str(it) for records in answer for it in records]


@pytest.mark.release_only("doors")
@pytest.mark.parametrize("earlier", ["doors", "agent"])
def test_an_instance_passes_through_each_door(code_of, earlier):
    doors, agent = [code_of(PREVIOUS), TODAY][:: 1 if earlier == "doors" else -1]
    with Site() as site:
        (host,) = site.cluster(agent)
        http, dns_port, xds = (
            host.door(doors, f"discoagent-{it}") for it in ("http", "dns", "xds")
        )

        assert ask(http, "/v1/agent/service/register", "PUT", WEB).status == 200
        assert ask(http, "/v1/agent/check/pass/beat", "PUT").status == 200
        assert ask(http, "/v1/instances/db/db", "PUT", {"port": 5432, "ttl": "1h"}).status < 300

        assert host.names() == {"web/web@a", "db/db@a"}
        assert wait_until(lambda: ask(http, "/v1/health/service/web?passing").json)
        assert [ask(http, it).status for it in ("/metrics", "/v1/members", "/ui")] == [200] * 3
        assert wait_until(lambda: addresses(dns_port)) == ["10.0.0.1"]
        with Ads(f"127.0.0.1:{xds}") as client:
            client.ask(ENDPOINTS, "web")
            assert ask(http, "/v1/agent/service/register", "PUT", WEB | {"Port": 81}).status == 200
            client.until("web", {"10.0.0.1:81": 1})
