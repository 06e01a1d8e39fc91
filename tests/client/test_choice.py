"""The choice of an instance: the order of preference, and an even spread."""

import random
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.client.answers import Listing
from discoagent.client.choice import (
    AwaitedInstances,
    best,
    by_key,
    choose,
    enough,
    in_order,
    resolvable,
)
from discoagent.model.instance import Body, Instance, InstanceState, Lifetime, Member, Owner
from tests.client.specimens import row

WEB = Instance(
    service="web",
    id="w",
    node="a",
    address="h",
    port=80,
    tags=(),
    meta={},
    state="passing",
    lifetime=Lifetime("static"),
    owner=Owner(0),
    checks=(),
    registered_at="",
    updated_at="",
    ref="",
)
STATES = ["passing", "warning", "suspect", "restarting", "critical"]
INSTANCES = st.builds(
    replace,
    st.just(WEB),
    node=st.sampled_from("abc"),
    port=st.sampled_from([None, 80]),
    state=st.sampled_from(STATES),
    meta=st.dictionaries(st.sampled_from("xy"), st.sampled_from("12")),
)
PAIRS = st.lists(st.tuples(st.sampled_from("xyz"), st.sampled_from("12")), max_size=3)


def member(node: str, **labels: str) -> Member:
    """Return a node with labels."""
    return Member(node, 1, "h:1", "alive", 0, 0, None, "", labels)


MEMBERS = [member("a", x="1"), member("b", z="2")]


def test_the_state_counts_before_what_is_preferred() -> None:
    """Those without a port or out of use are no choice at all."""
    near = replace(WEB, meta={"zone": "a"}, state="warning")
    far = replace(WEB, id="far")

    assert in_order([near, far], [("zone", "a")], []) == [far, near]
    assert resolvable([near, replace(WEB, port=None), replace(WEB, state="critical")]) == [near]


def test_the_nearest_node_comes_first() -> None:
    """This node has the distance 0; a node without a known one comes last."""
    here, there, far = (replace(WEB, id=each, node=each) for each in ("here", "there", "far"))
    ill = replace(here, state="warning")
    members = [member("here")._replace(rtt_ms=0.0), member("there")._replace(rtt_ms=0.2)]

    assert in_order([far, there, here], [], members, near=True) == [here, there, far]
    assert in_order([far, there, ill], [], members, near=True) == [there, far, ill]
    assert choose([far, there, here], [], members, near=True) is here


def test_labels_of_its_node_count_as_its_meta() -> None:
    """Each pair once; the more fit, the earlier; equal ones stay in their order."""
    one, two, three = (replace(WEB, id=each, node=each) for each in "abc")
    two = replace(two, meta={"x": "1", "z": "2"})

    assert in_order([one, two, three], [("z", "2")], MEMBERS) == [two, one, three]
    assert in_order([three, one, two], [("x", "1")], MEMBERS) == [one, two, three]
    assert in_order([one, two], [("x", "1"), ("z", "2")], MEMBERS) == [two, one]


@given(st.lists(INSTANCES, min_size=1), PAIRS)
def test_any_of_the_first_is_chosen(
    instances: list[Instance], prefer: list[tuple[str, str]]
) -> None:
    """As `in_order` has them; nothing is lost in sorting."""
    ordered = in_order(instances, prefer, MEMBERS)
    chosen = choose(instances, prefer, MEMBERS)

    assert sorted(map(id, ordered)) == sorted(map(id, instances))
    assert in_order([ordered[0], chosen], prefer, MEMBERS)[0] is ordered[0]
    assert in_order([chosen, ordered[0]], prefer, MEMBERS)[0] is chosen


def test_the_choice_is_spread() -> None:
    """Over all that are equal."""
    many = [replace(WEB, id=str(number)) for number in range(4)]

    assert {choose(many).id for _ in range(200)} == {"0", "1", "2", "3"}


def test_a_listing_keeps_its_choices_for_many_narrow_tags_within_a_bound() -> None:
    tags = [f"shard-{number}" for number in range(200)]
    body = Body.unpack(row()[5])
    listing = Listing([(*row(id=tag)[:5], body._replace(tags=(tag,)).pack()) for tag in tags])
    first = [listing.choices("web", [tag]) for tag in tags]

    assert all(listing.choices("web", [tag]) is it for tag, it in zip(tags, first, strict=True))
    assert [it.usable[0].id for it in first] == tags
    small = Listing([row()])
    for tag in tags:
        small.choices("web", [tag])
    assert len(small._choices) < len(tags)


# -- by key ----------------------------------------------------------------------------------------
# The expected orders were computed with sha256sum and perl, from the formula in the reference.
# They must never change: hosts with different releases would disagree.


def caches(*weights: int | None) -> list[Instance]:
    """Return cache-1@a, cache-1@b, cache-2@a and cache-2@b with these weights."""
    names = [(name, node) for name in ("cache-1", "cache-2") for node in "ab"]
    return [
        replace(WEB, id=name, node=node, weights={"passing": it, "warning": 7} if it else None)
        for (name, node), it in zip(names, weights, strict=True)
    ]


def order(instances: list[Instance], key: str, *prefer: tuple[str, str]) -> str:
    """Return the order of a key, such as `1@b 2@a`."""
    found = by_key(instances, key.encode(), prefer, MEMBERS)
    return " ".join(f"{it.id[-1]}@{it.node}" for it in found)


@pytest.mark.parametrize(
    ("key", "plain", "weighted"),
    [
        ("user:7", "1@b 2@a 1@a 2@b", "1@b 2@b 2@a 1@a"),
        ("user:8", "1@a 2@b 2@a 1@b", "2@b 1@a 1@b 2@a"),
        ("zoë", "1@b 2@b 2@a 1@a", "2@b 1@b 2@a 1@a"),
        ("键 +&", "1@a 2@b 1@b 2@a", "2@b 1@a 1@b 2@a"),
    ],
)
def test_the_order_of_a_key_is_fixed(key: str, plain: str, weighted: str) -> None:
    assert order(caches(None, None, None, None), key) == plain
    assert order(caches(None, 5, 1, 20), key) == weighted


def test_the_first_instances_of_many_keys_are_fixed() -> None:
    instances = caches(1, 2, 3, 4)

    first = [instances.index(by_key(instances, b"k%d" % it)[0]) for it in range(64)]

    assert "".join(map(str, first)) == (
        "3323231222202112133331113321122333332331332321230333322233112333"
    )


@pytest.mark.parametrize("state", ["warning", "suspect", "restarting"])
def test_neither_state_nor_address_moves_a_key(state: InstanceState) -> None:
    instances = caches(None, 5, 1, 20)
    instances[1] = replace(instances[1], state=state, address="other", port=1)

    assert order(instances[::-1], "user:7") == "1@b 2@b 2@a 1@a"


def test_what_is_preferred_comes_before_the_key() -> None:
    """Node a has the label."""
    assert order(caches(1, 1, 1, 1), "user:7", ("x", "1")) == "2@a 1@a 1@b 2@b"


@pytest.mark.parametrize("goal", [enough(1), enough(2), enough(1, gone=True)])
def test_a_wait_agrees_with_a_count_of_all_instances(goal):
    chance, present = random.Random(1), {}
    awaited = AwaitedInstances(goal, ["x"], "a")
    assert not awaited.is_met
    awaited.synced = True
    for _ in range(500):
        key = chance.choice("123"), chance.choice("ab")
        tags, state = chance.choice([(), ("x",), ("y", "x")]), chance.choice(STATES)
        now = replace(WEB, id=key[0], node=key[1], tags=tags, state=state)
        before = present.pop(key, None)
        if before is None or chance.random() < 0.6:
            present[key] = now
        awaited.apply(SimpleNamespace(kind="updated", instance=present.get(key), before=before))

        selected = [it for (_, node), it in sorted(present.items()) if node == "a" and it.tags]
        assert (awaited.all(), awaited.is_met) == (selected, goal(selected))


@pytest.mark.parametrize(
    ("heavy", "light", "chosen"),
    [
        ("warning", "passing", "ab"),
        ("warning", "warning", "ab"),
        ("passing", "warning", "a"),
        ("restarting", "passing", "b"),
        ("suspect", "passing", "b"),
    ],
)
def test_a_heavy_instance_with_a_warning_does_not_leave_all_calls_to_a_canary(heavy, light, chosen):
    instances = [
        replace(WEB, node=node, state=state, weights={"passing": weight, "warning": weight})
        for node, state, weight in (("a", heavy, 19), ("b", light, 1))
    ]
    assert "".join(it.node for it in best(instances)) == chosen


def test_an_instance_with_a_warning_yields_to_an_equal_one():
    assert best([replace(WEB, node="b", state="warning"), WEB]) == [WEB]
