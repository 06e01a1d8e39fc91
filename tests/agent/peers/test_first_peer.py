"""`converged` and `seen` on a host that has joined nobody, on virtual time."""

import pytest

from tests.agent.virtual.agents import virtual_hosts
from tests.agent.virtual.keyed import NEW, OLD, launch, reload_keys, write_keys

DEAD = "127.0.0.1:7900"


@pytest.fixture
def hosts(monkeypatch):
    with virtual_hosts(monkeypatch) as made:
        yield made


@pytest.mark.parametrize("operation", ["converged", "seen"])
def test_dead_seeds_and_a_wrong_key_are_told_apart(hosts, operation):
    launch(hosts, "a", NEW)
    wrong = launch(hosts, "b", OLD)
    lost = launch(hosts, "c", NEW, join=[DEAD])

    assert "no agent has answered" in lost.ask(operation, wait_ms=5_000)["alone"]
    assert "none of our keys" in wrong.ask(operation, wait_ms=5_000)["alone"]

    reload_keys(wrong, NEW)
    hosts.wait_until(lambda: "alone" not in wrong.ask(operation, wait_ms=5_000))


def test_the_first_host_waits_for_the_second(hosts):
    second = hosts.add("b")
    write_keys(second, OLD)
    first = launch(hosts, "a", OLD)
    assert "alone" in first.ask("converged", wait_ms=10_000)

    started = hosts.loop.call_later(20.0, second.launch).when()
    found = first.ask("converged", wait_ms=100_000)

    assert found == {"nodes": [["b", "same", {}]], "partial": False}
    assert hosts.now < started + 10.0


@pytest.mark.parametrize("join", [[], ["127.0.0.1:7800"], ["127.0.0.1"]])
def test_a_host_that_names_no_other_has_converged(hosts, join):
    agent = launch(hosts, "a", OLD, join=join)

    assert agent.ask("converged", wait_ms=5_000) == {"nodes": [], "partial": False}
    assert agent.ask("seen", wait_ms=5_000) == {"seen": [], "missing": []}


def test_a_host_without_seeds_has_converged_although_its_former_peer_is_gone(hosts):
    first, second = launch(hosts, "a", OLD), launch(hosts, "b", OLD)
    hosts.wait(3.0)
    second.kill()
    first.stop()
    first.start()

    assert first.ask("converged", wait_ms=30_000) == {"nodes": [], "partial": False}


def test_seen_does_not_wait_for_a_peer_beyond_the_start(hosts):
    assert "alone" in launch(hosts, "a", OLD, join=[DEAD]).ask("seen", wait_ms=3_600_000)
