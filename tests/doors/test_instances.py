"""The instances of a door: what they show, and what stays unpacked. No agent."""

import gc
import weakref

import pytest

from discoagent.client.watching.rows import key_of
from discoagent.doors import instances as module
from discoagent.doors.instances import Instances
from discoagent.model.instance import Body, Instance, Lifetime, Owner, pack_owner

OWNER = pack_owner(Owner(1000, 7), 1, ("static",))


def row(service, name, node="a", *, state="passing", port=80):
    body = Body("10.0.0.1", port, (), {}, state, Lifetime("static"), 0, 0, (1, 1))
    return (service, name, node, "", OWNER, body.pack())


def add(held, *rows):
    for each in rows:
        held.changed(Instance.from_row(held.rows.put(each)))
    return held


def remove(held, each):
    held.changed(Instance.from_row(held.rows.pop(key_of(each))))


def names(instances):
    return [it.name for it in instances]


@pytest.fixture
def room_for_four(monkeypatch):
    monkeypatch.setattr(module, "UNPACKED_MAX", 4)


def test_by_service_and_by_node():
    held = add(Instances(), row("web", "2"), row("web", "1", "b"), row("db", "1"), row("web", "1"))
    assert names(held.of_service("web")) == ["web/1@a", "web/1@b", "web/2@a"]
    assert names(held.of_node("a")) == ["db/1@a", "web/1@a", "web/2@a"]

    remove(held, row("web", "1", "b"))
    assert names(held.of_service("web")) == ["web/1@a", "web/2@a"]
    assert (held.of_node("b"), held.one("web", "1", "b"), held.of_service("none")) == ([], None, [])


def test_spellings():
    held = add(Instances(), row("web", "1"), row("Web", "1"), row("Web", "2"), row("webs", "1"))
    assert held.spellings("WEB") == ["Web", "web"]
    remove(held, row("Web", "1"))
    assert held.spellings("web") == ["Web", "web"]
    remove(held, row("Web", "2"))
    assert held.spellings("Web") == ["web"]
    remove(held, row("web", "1"))
    assert held.spellings("web") == []


def test_a_change_leaves_the_other_instances():
    held = add(Instances(), row("web", "1"), row("web", "2"))
    first, _ = held.of_service("web")
    add(held, row("web", "2", port=81))
    assert held.of_service("web")[0] is first
    assert held.of_service("web")[1].port == 81


def test_the_state_of_a_node_leaves_the_other_nodes():
    held = add(
        Instances(), row("web", "1"), row("web", "1", "b"), row("web", "2", "b", state="maint")
    )
    first = held.of_service("web")[0]

    held.overlay({"b": "suspect"})
    assert [it.state for it in held.of_service("web")] == ["passing", "suspect", "maint"]
    assert held.states("web") == {"passing": 1, "suspect": 1, "maint": 1}
    assert held.of_service("web")[0] is first

    held.overlay({})
    assert held.one("web", "1", "b").state == "passing"


def test_the_state_of_a_node_has_its_reason():
    held = add(Instances(), *(row("web", "1", node) for node in "abc"))

    held.overlay({"a": "suspect", "b": "restarting", "c": "down"})

    assert [(it.state, it.reason) for it in held.of_service("web")] == [
        ("suspect", "node silent"),
        ("restarting", "agent away"),
        ("suspect", "kept: node down, port open"),
    ]
    assert held.states("web") == {"suspect": 2, "restarting": 1}


def test_the_state_of_a_node_leaves_the_datacenter():
    held = add(Instances(), (*row("web", "1"), None, "east"))

    held.overlay({"a": "suspect"})

    assert [(it.state, it.datacenter) for it in held.of_service("web")] == [("suspect", "east")]


@pytest.mark.usefixtures("room_for_four")
def test_only_the_services_last_asked_for_stay_unpacked():
    held = add(Instances(), *(row(service, name) for service in "xyz" for name in "12"))
    asked = {service: weakref.ref(held.of_service(service)[0]) for service in "xyxz"}
    gc.collect()
    assert [service for service, it in asked.items() if it() is not None] == ["x", "z"]
    assert names(held.of_service("y")) == ["y/1@a", "y/2@a"]


@pytest.mark.usefixtures("room_for_four")
def test_a_service_that_is_too_large_stays_while_it_is_asked_for():
    held = add(Instances(), *(row("web", name) for name in "12345"))
    first = weakref.ref(held.of_service("web")[0])
    assert (held.trim(), first() is None) == (False, False)
    assert (held.trim(), first() is None) == (True, True)
    assert not held.trim()


@pytest.mark.usefixtures("room_for_four")
def test_small_services_do_not_displace_one_that_is_too_large():
    """Nor do they keep it when it is no longer asked for."""
    held = add(Instances(), *(row("web", name) for name in "12345"), row("db", "1"))
    large, small = (weakref.ref(held.of_service(it)[0]) for it in ("web", "db"))
    for _ in range(2):
        assert held.of_service("web")[0] is large()
        assert held.of_service("db")[0] is small()
        held.trim()

    held.of_service("db")
    held.trim()
    assert (large(), small() is None) == (None, False)
