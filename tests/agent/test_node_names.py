"""Names of nodes in a cluster with a key: namesakes, images, renamed hosts, reused addresses."""

from functools import partial

import pytest

from discoagent.errors import Conflict
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import Cluster, own_loopback, scratch_directory, start_agent
from tests.store.stores import copied
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        write_new(cluster.directory / "key", ClusterKey.new())
        yield cluster


def start(cluster, node, *flags, **options):
    flags = ["--key-file", str(cluster.directory / "key"), *flags]
    agent = cluster.start(node, arguments=flags, **options)
    cluster.wait_acquainted()
    return agent


def node_keys(agent):
    with agent.raw() as asker:
        return {it["node"]: it["key"] for it in asker.ask("members")["members"]}


def key_seen(agent, node):
    return wait_until(lambda: node_keys(agent)[node])


def findings(agent, subject):
    with agent.raw() as asker:
        return [tuple(it[1:3]) for it in asker.ask("examine")["diagnoses"] if it[0] == subject]


def test_two_hosts_without_a_name_of_their_own(cluster):
    seed = start(cluster, "seed")
    first = start(cluster, "localhost.localdomain")
    key_seen(seed, first.node)
    flags = ["--key-file", str(cluster.directory / "key")]
    with (
        scratch_directory() as other,
        start_agent(other, first.node, join=[seed.bind], arguments=flags, ready=False) as second,
    ):
        assert second.wait() == Conflict.code

    error = second.logged(" error: ")
    assert f"in use at {first.bind}" in error
    assert "a running host has this name, so set another `node`" in error
    assert "forget" not in error
    ((state, text),) = findings(first, "name")
    assert (state, "is named localhost.localdomain" in text) == ("warning", True)


def test_names_that_differ_only_by_case(cluster):
    upper, lower = start(cluster, "WEB-01.example"), start(cluster, "web-01.example")

    for agent in (upper, lower):
        ((state, text),) = findings(agent, "name")
        assert (state, "WEB-01.example, web-01.example differ" in text) == ("warning", True)

    with lower.raw() as leaving, upper.raw() as asker:
        leaving.send("leave")
        wait_until(lambda: asker.states()[lower.node] == "left")
    assert findings(upper, "name") == []


def test_each_copy_of_an_image_gets_a_node_key_of_its_own(cluster):
    seed, image = start(cluster, "seed"), start(cluster, "image")
    key_seen(seed, "image")
    image.stop()
    for node in ("x", "y"):
        copied(image.state, cluster.directory / f"{node}.state")
        start(cluster, node)
    keys = {node: key_seen(seed, node) for node in ("image", "x", "y")}

    assert len(set(keys.values())) == 3
    cluster["x"].stop()
    assert node_keys(start(cluster, "x"))["x"] == keys["x"]


def test_a_renamed_host_joins_at_once_and_gets_its_former_key_back(cluster):
    """The peer binds the former name to its key for as long as it waits for that node."""
    seed = start(cluster, "seed", settings={"timing.restart_grace": "10m"})
    bind, keys = f"{own_loopback()}:0", []
    for node in ("a", "z", "a", "z"):
        agent = start(cluster, node, "--state-dir", str(cluster.directory / "state"), bind=bind)
        bind = agent.bind
        keys.append(node_keys(agent)[node])
        assert key_seen(seed, node) == keys[-1]
        agent.stop()

    assert keys[0] != keys[1]
    assert keys[:2] == keys[2:]
    assert not [line for line in seed.lines if "node key" in line]


def test_only_the_clock_of_the_node_that_answers_counts(cluster):
    """Nodes that are down had its address before."""

    def is_down(node):
        with seed.raw() as asker:
            return asker.states()[node] == "down"

    seed, options = start(cluster, "seed", settings={"timing.restart_grace": "0s"}), {}
    for node in ("x", "y", "z"):
        options["bind"] = start(cluster, node, **options).bind
        cluster[node].stop()
        wait_until(partial(is_down, node))
    start(cluster, "late", program="tests.agent.programs.late_clock", **options)

    ((state, text),) = findings(seed, "clock")
    assert (state, text.startswith("the clock of late is ")) == ("problem", True)
