"""An instance is unpacked in two parts, and its reader cannot tell."""

import pickle
from dataclasses import fields

import msgpack
import pytest

from discoagent.errors import DiscoError
from discoagent.model.check import Check, held
from discoagent.model.instance import Body, Instance, Lifetime, file_owner, is_plain

NAMES = [it.name for it in fields(Instance)]
WEIGHTS = {"passing": 19, "warning": 1}
PLAIN = Body("10.0.0.1", 80, ("v2",), {"zone": "b"}, "passing", Lifetime("static"), 1, 2, (3, 4))
BODY = PLAIN._replace(extras={"weights": WEIGHTS}).pack()


def instance(body=BODY):
    node = msgpack.packb(["10.0.0.2", {"rack": "7"}])
    return Instance.from_row(("web", "1", "a", "suspect", file_owner(0), body, "mute", "dc2", node))


def test_no_attribute_is_replaced_by_reading_another() -> None:
    for first in NAMES:
        it = instance()
        held = getattr(it, first)

        assert it.to_json() == instance().to_json()
        assert getattr(it, first) is held, first


def test_choosing_an_instance_leaves_the_rest_packed() -> None:
    it = instance()

    assert (it.address, it.port, it.tags, it.meta) == PLAIN[:4]
    assert (it.state, it.weights) == ("suspect", WEIGHTS)
    assert (it.node_address, it.node_labels) == ("10.0.0.2", {"rack": "7"})
    assert "registered_at" not in vars(it)
    copy = pickle.loads(pickle.dumps(it))
    assert (copy.ref, copy.reason, copy.datacenter) == ("a.3.4", "mute", "dc2")


@pytest.mark.parametrize(
    "body",
    [b"", BODY[:-1], msgpack.packb("0123456789"), msgpack.packb(msgpack.unpackb(BODY)[:9])],
    ids=["empty", "cut", "a text", "too few fields"],
)
@pytest.mark.parametrize("name", ["address", "ref"])
def test_a_malformed_body_raises_the_same_error_in_both_parts(body, name) -> None:
    with pytest.raises(DiscoError, match="the agent sent a malformed instance") as raised:
        getattr(instance(body), name)

    assert raised.value.kind == "protocol"


def test_a_body_with_checks_is_not_plain_whatever_it_ends_with() -> None:
    """The last byte of this reason is also that of an empty list of checks."""
    check = held(Check.ttl("1h"), "critical", reason="\N{LEFTWARDS ARROW}")
    checked = PLAIN._replace(checks=(check,)).pack()

    assert checked[-1] == PLAIN.pack()[-1]
    assert [is_plain(it) for it in (PLAIN.pack(), checked, BODY)] == [True, False, False]
