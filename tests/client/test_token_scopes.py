"""A saved token resumes only a watch that needs no more than its own watch has seen."""

from itertools import takewhile

import pytest

from discoagent import Disco
from discoagent.api import token as tokens
from tests.agent.harness import scratch_directory, start_agent
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

WATCHES = {
    "db": lambda disco, **how: disco.watch("db", **how),
    "db web": lambda disco, **how: disco.watch("db", "web", **how),
    "web db": lambda disco, **how: disco.watch("web", "db", **how),
    "services": lambda disco, **how: disco.watch(**how),
    "port 1": lambda disco, **how: disco.watch(filter="port == 1", **how),
    "port 2": lambda disco, **how: disco.watch(filter="port == 2", **how),
    "room": lambda disco, **how: disco.watch_presence("room", **how),
    "room hall": lambda disco, **how: disco.watch_presence("room", "hall", **how),
}


@pytest.fixture(scope="module")
def disco():
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        Disco(agent.socket, timeout=DEADLINE) as disco,
    ):
        disco.register("db", port=1, static=True)
        disco.register("web", port=2, static=True)
        for topic in ("room", "hall"):
            disco.track(topic, "alice", static=True)
        yield disco


def token_of(disco, name, **how):
    with WATCHES[name](disco, **how) as watch:
        return next(it for it in watch if it.kind == "synced").token


def kinds(disco, name, token):
    with WATCHES[name](disco, from_token=token) as watch:
        return [it.kind for it in takewhile(lambda it: it.kind != "synced", watch)]


@pytest.mark.parametrize(
    ("saved", "resumed", "rows"),
    [
        ("db", "db web", 2),
        ("db", "services", 2),
        ("port 1", "port 2", 1),
        ("room", "room hall", 2),
        ("services", "room", 1),
    ],
)
def test_a_wider_watch_gets_a_reset(disco, saved, resumed, rows):
    assert kinds(disco, resumed, token_of(disco, saved)) == ["reset", *rows * ["added"]]


@pytest.mark.parametrize(
    ("saved", "resumed"),
    [("db web", "web db"), ("port 1", "port 1"), ("room", "room"), ("services", "port 1")],
)
def test_the_same_watch_or_a_part_of_everything_gets_only_changes(disco, saved, resumed):
    assert kinds(disco, resumed, token_of(disco, saved)) == []


def test_the_scope_follows_the_last_watch(disco):
    narrowed = token_of(disco, "db", from_token=token_of(disco, "services"))

    assert kinds(disco, "services", narrowed)[:1] == ["reset"]


def test_a_compressed_token_keeps_its_positions():
    vector = tokens.Vector({f"node{it}": (1, it) for it in range(100)})
    plain, scope = tokens.write(7, None, vector), tokens.scope_of(["db"], None, None)
    scoped = tokens.with_scope(plain, scope)

    assert tokens.read(tokens.for_scope(scoped, scope)) == tokens.read(plain)
    assert tokens.read(tokens.for_scope(scoped, tokens.scope_of([], None, None))).vector is None
