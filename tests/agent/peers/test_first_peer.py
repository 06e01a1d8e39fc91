"""`converged` and `seen` on a host that has joined nobody, on virtual time."""

import pytest

from tests.agent.virtual.agents import virtual_hosts
from tests.agent.virtual.keyed import NEW, OLD, launch, reload_keys, write_keys

DEAD = "127.0.0.1:7900"


@pytest.fixture
def hosts(monkeypatch):
    with virtual_hosts(monkeypatch) as made:
        yield made


@pytest.mark.thorough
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


def launch_all(hosts, nodes, key):
    return [launch(hosts, node, key) for node in nodes]


def gate(agent):
    return agent.ask("converged", wait_ms=20_000).get("alone")


@pytest.mark.thorough
@pytest.mark.parametrize("operation", ["converged", "seen"])
def test_hosts_with_an_old_key_do_not_pass_as_a_cluster_of_their_own(hosts, operation):
    launch_all(hosts, "abc", NEW)

    for node in "xyz":
        stale = launch(hosts, node, OLD)
        assert "none of our keys" in stale.ask(operation, wait_ms=10_000)["alone"]

    hosts.wait(120.0)
    assert "alone" in stale.ask(operation, wait_ms=10_000)


@pytest.mark.thorough
def test_hosts_with_a_wrong_cluster_name_do_not_pass_either(hosts):
    launch_all(hosts, "ab", NEW)
    for node in "xy":
        wrong = hosts.add(node)
        wrong.settings |= {"cluster": "typo", "join": [it.endpoint for it in hosts.running()]}
        write_keys(wrong, NEW)
        wrong.start()
        assert "typo" in gate(wrong)


@pytest.mark.thorough
def test_a_welcome_that_outruns_the_refusals_does_not_open_the_gate(hosts):
    good = launch_all(hosts, "ab", NEW)
    launch(hosts, "x", OLD)
    stale = hosts.add("y")
    stale.settings["join"] = [it.endpoint for it in hosts.running()]
    write_keys(stale, OLD)
    hosts.network.cuts = {frozenset((stale.endpoint, it.endpoint)) for it in good}
    stale.start()
    hosts.loop.call_later(1.0, hosts.network.cuts.clear)
    hosts.loop.call_later(1.1, hosts.network.update_links)

    assert "none of our keys" in gate(stale)


@pytest.mark.thorough
def test_a_good_host_passes_beside_stale_ones(hosts):
    launch_all(hosts, "ab", NEW)
    launch_all(hosts, "xy", OLD)

    assert gate(launch(hosts, "c", NEW)) is None


@pytest.mark.thorough
def test_a_tie_ends_with_the_stale_hosts(hosts):
    launch(hosts, "a", NEW)
    stale = launch_all(hosts, "xy", OLD)
    good = launch(hosts, "b", NEW)
    assert "none of our keys" in gate(good)

    for agent in stale:
        agent.kill()

    assert "alone" not in good.ask("converged", wait_ms=120_000)


@pytest.mark.thorough
def test_an_old_cluster_passes_although_stale_hosts_outnumber_it(hosts):
    first = launch(hosts, "a", NEW)
    later = [hosts.add(node) for node in "xyz"]
    old = launch(hosts, "b", NEW, join=[it.endpoint for it in (first, *later)])
    hosts.wait(90.0)
    for agent in later:
        write_keys(agent, OLD)
        agent.start()
    hosts.wait(15.0)

    assert gate(old) is None
