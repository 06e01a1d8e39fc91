"""The repetition of a registration after a restart of the agent never carries a stale address."""

import pytest

from discoagent import Disco
from discoagent.model.instance import Body, Instance
from discoagent.model.rows import BODY
from tests.agent.harness import Cluster
from tests.ports import free_address
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

UPDATED = "127.0.0.9"


@pytest.fixture
def cluster():
    with Cluster("a") as cluster:
        yield cluster


def restart(cluster, handles, **options):
    cluster["a"].stop()
    with cluster.start("a", **options).raw() as raw:
        incarnation = raw.ask("hello")["incarnation"]
    wait_until(lambda: all(it._held.incarnation == incarnation for it in handles))


def test_an_updated_address_survives_restarts(cluster, connect):
    path = cluster["a"].socket
    with connect(path, timeout=DEADLINE) as disco, Disco(path, timeout=DEADLINE) as operator:
        handles = [
            disco.register("web", port=1),
            disco.register("web", port=2, address="127.0.0.8"),
            disco.register("web", port=3, ttl="1h"),
            disco.register("web", port=4, ttl="1h", address="127.0.0.8"),
        ]
        expected = [operator.update(it.name, address=UPDATED) for it in handles]
        for lease in handles[2:]:
            lease.renew()
        handles.append(disco.register("follower"))

        for options in ({}, {}, {"bind": free_address()}):  # the node's own address changes last
            restart(cluster, handles, **options)
            assert operator.list("web") == expected

        assert operator.get("follower").address == "127.0.0.1"
        assert disco.register("web", port=1).instance.address == "127.0.0.1"
        assert disco.register("web", port=2, address="127.0.0.8").instance.address == "127.0.0.8"


@pytest.mark.parametrize(("field", "value"), [("port", 2), ("address", UPDATED), ("tags", ("v2",))])
def test_a_repetition_with_a_new_value_takes_effect(agent, field, value):
    """Clients in other languages may update an instance in this way."""
    request = {"service": field, "id": "one", "port": 1}
    with agent.raw() as raw:
        body = Body.unpack(raw.ask("register", **request)["row"][BODY])
        request |= {it: getattr(body, it) for it in ("ref", "registered_ms", "updated_ms")}

        row = raw.ask("register", **request | {field: value})["row"]

    assert getattr(Instance.from_row(row), field) == value
