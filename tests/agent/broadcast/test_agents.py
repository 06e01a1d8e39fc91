"""Broadcasts between real agents."""

import signal

import pytest

from discoagent import Disco, Refused
from tests.agent.harness import STEADY, Cluster, scratch_directory, start_agent
from tests.agent.keyed import KeyedCluster
from tests.agent.programs import tells_objects
from tests.agent.users import OWNER, STRANGER, as_user, codes
from tests.soak import in_soak
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


def told(messages, count):
    found = [messages.poll(DEADLINE) for _ in range(count)]
    return [(it.event or it.cause, it.node) for it in found]


@pytest.mark.parametrize("rounds", [150, in_soak(5_000)])
def test_a_message_right_after_listen_is_never_lost(rounds):
    """Each topic is new, and a message of an older one answers the Fetch that is under way."""
    with (
        KeyedCluster("a", "b", "c") as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as a,
        Disco(cluster["b"].socket, timeout=DEADLINE) as b,
        b.listen("old") as old,
    ):
        for number in range(rounds):
            with b.listen(f"new-{number}") as new:
                a.broadcast(f"new-{number}", "new")
                a.broadcast("old", str(number))
                assert told(new, 1) + told(old, 1) == [("new", "a"), (str(number), "a")]

        idle = cluster["c"].status()["counters"]
        assert [it for it in idle if "Packed" in it or it.startswith("broadcast")] == []
        assert f'discoagent_broadcast_total{{what="sent"}} {2 * rounds}\n' in a.metrics()


@pytest.mark.quick
def test_a_stop_a_reload_and_a_leave_are_not_missed_but_a_crash_is():
    with (
        Cluster("b", "a", settings=STEADY) as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as a,
        Disco(cluster["b"].socket, timeout=DEADLINE) as b,
        b.listen("t") as messages,
    ):
        a.broadcast("t", "first")
        assert told(messages, 1) == [("first", "a")]
        a.broadcast("t", "last")
        cluster["a"].stop()
        cluster.start("a")
        a.broadcast("t", "restarted")
        assert told(messages, 2) == [("last", "a"), ("restarted", "a")]

        cluster["a"].stop(signal.SIGKILL)
        assert told(messages, 1) == [("node-lost", "a")]
        cluster.start("a")
        a.broadcast("t", "back")
        assert told(messages, 1) == [("back", "a")]

        a.reload()
        with Disco(cluster.start("c").socket, timeout=DEADLINE) as c, c.listen("t") as newcomer:
            a.broadcast("t", "reloaded")
            assert told(newcomer, 1) == told(messages, 1) == [("reloaded", "a")]
        a.leave()
        wait_until(lambda: {it.node: it.state for it in b.members()}["a"] == "left")
        assert messages.poll(1) is None


def test_nothing_of_a_message_reaches_the_disk_or_the_log():
    with scratch_directory() as directory:
        with (
            start_agent(directory, arguments=["--log-level", "debug"]) as agent,
            agent.raw() as raw,
        ):
            raw.ask("broadcast", topic="t", event="SECRET", payload={"SECRET": 1})
            raw.refusal("broadcast", topic="t", event="e", payload=["SECRET"])
            assert "SECRET" not in str(agent.findings())
            agent.stop()
        stored = b"".join(it.read_bytes() for it in agent.state.iterdir())

    assert b"SECRET" not in stored + "".join(agent.lines).encode()
    assert agent.logged("refused `broadcast` of 't'")


def test_an_agent_on_which_nobody_sends_or_listens_builds_none_of_it():
    with Cluster("a") as cluster, Disco(cluster["a"].socket, timeout=DEADLINE) as a:
        idle = cluster.start("idle", program=tells_objects.__name__)
        a.broadcast("t", "e")
        a.wait_seen(timeout=DEADLINE)
        idle.status()
        modules = tells_objects.built_modules(idle)

    assert "discoagent.agent.incarnation" in modules
    entry = ["discoagent.agent.broadcast.messaging"]
    assert sorted(it for it in modules if "broadcast" in it) == entry


def test_cancel_and_the_end_of_its_connection_free_a_listener():
    with Cluster("a", "b") as cluster, cluster["a"].raw() as sender:

        def forwarded():
            return cluster["a"].status()["counters"]["broadcast.forwarded"]

        with cluster["b"].raw() as raw:
            number, _ = (raw.send("listen", topics=[it]) for it in ("cancelled", "dropped"))
            assert raw.answer_to(number)[1:] == [2, []]
            raw.ask("cancel", watch=number)
            assert raw.answer_to(number)[1:] == [0, {}]
            sender.ask("broadcast", topic="dropped", event="e")
            wait_until(forwarded)

        def forwards_no_more():
            before = forwarded()
            for _ in range(20):
                sender.ask("broadcast", topic="dropped", event="e")
                cluster["b"].status()
            return forwarded() == before

        wait_until(forwards_no_more)


@pytest.mark.root
def test_the_policy():
    with scratch_directory() as directory:
        config = directory / "agent.toml"
        config.write_text(
            'socket_mode = "0666"\n[policy]\n'
            f'broadcast = {{ "ops:open" = ["*"], "ops:*" = [], "room:*" = [{OWNER}] }}\n'
            f'listen = {{ "room:*" = [{OWNER}] }}\n'
        )
        topics = ("ops:open", "ops:flush", "OPS:flush", "x.ops:flush", "room:1")
        sends = [("broadcast", {"topic": it, "event": "e"}) for it in topics]

        def listens(*topics):
            try:
                with Disco(agent.socket, timeout=DEADLINE) as disco, disco.listen(*topics):
                    return "in place"
            except Refused as error:
                return error.field, error.message

        with (
            start_agent(directory, arguments=["--config", str(config)]) as agent,
            Disco(agent.socket, timeout=DEADLINE) as root,
            root.listen(*topics) as messages,
        ):
            assert codes(agent, STRANGER, *sends) == [0, 4, 0, 0, 4]
            assert codes(agent, OWNER, sends[-1]) == [0]
            root.broadcast("ops:flush", "e")
            assert [(it.topic, it.uid) for it in (next(messages) for _ in range(5))] == [
                *((it, STRANGER) for it in ("ops:open", "OPS:flush", "x.ops:flush")),
                *(("room:1", OWNER), ("ops:flush", 0)),
            ]
            assert as_user(OWNER, lambda: listens("ops:flush", "room:1")) == "in place"
            field, text = as_user(STRANGER, lambda: listens("ops:flush", "room:1"))
            assert (field, f"'room:*' is for {OWNER}" in text) == ("topics", True)
            assert agent.status()["counters"]["broadcast.refused"] == 2
            assert "`listen` of [policy]" in str(agent.findings())

            config.write_text('socket_mode = "0666"')
            root.reload()
            assert codes(agent, STRANGER, *sends) == [0] * 5
