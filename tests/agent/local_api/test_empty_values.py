"""Go packs an unset list or map as nil, and PHP packs an empty map as a list."""

import msgpack
import pytest

from discoagent.agent.local_api.operations import parse_call
from discoagent.errors import InvalidRequest
from tests.agent.harness import Cluster


@pytest.mark.parametrize("empty", [None, []], ids=["Go", "PHP"])
@pytest.mark.parametrize(
    ("operation", "required", "optional"),
    [
        ("register", {"service": "a"}, "tags meta checks"),
        ("update", {"id": "a"}, "tag untag set unset"),
        ("track", {"topic": "t", "key": "k"}, "meta"),
        ("broadcast", {"topic": "t", "event": "e"}, "payload"),
        ("topics", {}, "only"),
        ("list", {}, "services tags"),
        ("at", {"ms": 1}, "services tags"),
    ],
)
def test_an_empty_value_counts_as_the_default(operation, required, optional, empty):
    arguments = required | dict.fromkeys(optional.split(), empty)

    assert parse_call(operation, arguments) == parse_call(operation, required)


@pytest.mark.parametrize("value", [0, "", False, [None]])
def test_other_values_are_still_refused(value):
    with pytest.raises(InvalidRequest, match=r"^meta: "):
        parse_call("register", {"service": "a", "meta": value})


@pytest.mark.parametrize(
    ("operation", "required", "name"),
    [
        ("update", {"id": "a"}, "meta"),
        ("retrack", {"topic": "t", "id": "1.1"}, "meta"),
        ("register", {"service": "a"}, "tagged_addresses"),
    ],
)
def test_php_can_empty_a_map(operation, required, name):
    assert parse_call(operation, required | {name: []}) == parse_call(
        operation, required | {name: {}}
    )


def test_nil_still_means_that_a_watch_has_no_services():
    assert parse_call("watch", {"services": None}).services is None


def test_at_the_socket():
    with Cluster("a") as cluster, cluster["a"].raw() as raw:
        for empty in (None, []):
            raw.socket.send(msgpack.packb([1, 0, "hello", empty]))
            assert raw.receive()[2]["node"] == "a"
            assert raw.register("a", tags=["v2"], meta=empty).meta == {}

        assert raw.refusal("update", id="a", tags=None).field == "tags"
        assert raw.list()[0].tags == ("v2",)
