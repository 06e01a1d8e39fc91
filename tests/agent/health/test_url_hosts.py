"""Each URL that a check accepts is one that the agent can request."""

import pytest

from discoagent.api import check_rules
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check
from tests.agent.health.servers import says, serving
from tests.agent.health.test_checker import output
from tests.agent.local_world import in_world
from tests.waiting import DEADLINE, until


def test_an_ipv4_address_in_brackets_passes():
    """That is how fabio up to 1.6.9 registers itself."""

    async def story(world):
        async with serving(says("200 OK")) as port:
            check = Check.http(f"http://[127.0.0.1]:{port}/health", timeout=DEADLINE)
            world.ask("register", service="x", checks=[check.packed()], lifetime=["static"])

            assert await until(lambda: output(world, "x")) == "200 OK"

    in_world(story)


@pytest.mark.parametrize(
    ("given", "requested"),
    [
        ("[localhost]:80/a", "localhost:80/a"),
        ("[127.0.0.1]?a=[b]:1", "127.0.0.1?a=[b]:1"),
        ("::1:80/a", "[::1]:80/a"),
        ("[fe80::1%25eth0]:80/%25", "[fe80::1%eth0]:80/%25"),
        ("[]:80", "localhost:80"),
        *(
            (it, it)
            for it in ("[::1]", "[::1]:80/a:b", "db/a:b", "db:/", "my_db.:1", "bücher.test")
        ),
    ],
)
def test_only_an_ipv6_address_has_brackets(given, requested):
    check = check_rules.read_one(Check.http(f"http://{given}").packed(), "check")

    assert check_rules.requested_url(check.target) == f"http://{requested}"


@pytest.mark.parametrize(
    "authority",
    ["db:0", "db:65536", "db:http", ":", "::1", "[::1", "[::1]x", "[a:b]", "d]b", "a..b", "a" * 64],
)
def test_any_other_host_or_port_is_refused(authority):
    with pytest.raises(InvalidRequest, match="must be a URL with a valid host"):
        check_rules.read_one(Check.http(f"http://{authority}/health").packed(), "check")
