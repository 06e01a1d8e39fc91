"""Listeners over a restart of their real agent."""

import asyncio
import itertools
import json
import os
import signal
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, contextmanager

import msgpack
import pytest

from discoagent import Disco
from discoagent.adapters.phoenix import PresenceApp
from discoagent.agent.local_api import connections
from discoagent.aio import AsyncDisco
from discoagent.client._sync.connection import Connection
from tests.agent.harness import STEADY, Cluster, Raw, scratch_directory
from tests.agent.keyed import KeyedCluster
from tests.agent.users import STRANGER, as_user
from tests.cli.ctl import remark, started
from tests.doors.door import HttpDoor
from tests.doors.http.event_streams import Stream
from tests.phoenix.sockets import connected
from tests.soak import in_soak
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough


@contextmanager
def counting(agent, rate=100):
    """Broadcast 0, 1, 2... on `t`, and `end` after the block; yield the list of sent events."""
    sent, stop = [], threading.Event()

    def send():
        with Disco(agent.socket, timeout=DEADLINE) as disco:
            while not stop.wait(1 / rate):
                disco.broadcast("t", str(len(sent)))
                sent.append(str(len(sent)))
            disco.broadcast("t", "end")

    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send)
        try:
            yield sent
        finally:
            stop.set()
        sending.result()


def wait_for_more(sent, count=10):
    goal = len(sent) + count
    wait_until(lambda: len(sent) >= goal)


def restart(cluster, node, sent, ending=signal.SIGTERM):
    wait_for_more(sent)
    cluster[node].stop(ending)
    wait_for_more(sent)
    cluster.start(node).wait_caught_up()
    wait_for_more(sent)


def until_end(events):
    return list(itertools.takewhile(lambda it: it != "end", events))


def names(messages):
    while True:
        message = messages.poll(DEADLINE)
        yield message.event or message.cause


def by_threads(agent, begun):
    with Disco(agent.socket, timeout=DEADLINE) as disco, disco.listen("t") as messages:
        begun()
        return until_end(names(messages))


def by_tasks(agent, begun):
    async def listen():
        found = []
        async with (
            AsyncDisco(agent.socket, timeout=DEADLINE) as disco,
            disco.listen("t") as messages,
        ):
            begun()
            while (message := await messages.poll(DEADLINE)).event != "end":
                found.append(message.event or message.cause)
        return found

    return asyncio.run(listen())


def by_discoctl(agent, begun):
    with started("listen", "t", "--socket", agent.socket, "--timeout", "90s") as listen:
        remark(listen)
        begun()
        return until_end(it["event"] or it["cause"] for it in map(json.loads, listen.stdout))


def by_http(agent, begun):
    with HttpDoor(agent.socket) as door, closing(Stream(door, "/v1/listen?topic=t")) as stream:
        begun()
        return until_end(it["event"] or it["cause"] for _, _, it in stream)


def by_browser(agent, begun):
    async def admit(*_):
        return True

    async def listen():
        async with (
            AsyncDisco(agent.socket, timeout=DEADLINE) as disco,
            connected(PresenceApp(admit, broadcasts=True, disco=disco)) as client,
        ):
            await client.join("t")
            begun()
            while (await asyncio.wait_for(client.message(), DEADLINE))[0] != "end":
                pass
            return [it.replace("missed", "agent-away") for it, _ in client.messages()[:-1]]

    return asyncio.run(listen())


def heard_over_restarts(ways, endings):
    """Return what a has sent while b restarted, and what each way to listen at b has heard."""
    with KeyedCluster("a", "b", settings=STEADY) as cluster, ThreadPoolExecutor(len(ways)) as pool:
        begun = threading.Barrier(len(ways) + 1, timeout=DEADLINE)
        listening = {it.__name__: pool.submit(it, cluster["b"], begun.wait) for it in ways}
        begun.wait()
        with counting(cluster["a"]) as sent:
            for ending in endings:
                restart(cluster, "b", sent, ending)
        return sent, {name: it.result() for name, it in listening.items()}


EVERY_WAY = (by_threads, by_tasks, by_discoctl, by_http, by_browser)


@pytest.mark.quick
def test_a_clean_restart_loses_nothing():
    sent, heard = heard_over_restarts(EVERY_WAY[:2], [signal.SIGTERM])
    assert heard == dict.fromkeys(heard, sent)


def test_every_way_to_listen_goes_on():
    sent, heard = heard_over_restarts(EVERY_WAY, [signal.SIGTERM])
    assert heard == dict.fromkeys(heard, sent)


def test_every_way_to_listen_misses_a_crash():
    _, heard = heard_over_restarts(EVERY_WAY, [signal.SIGKILL])
    for events in heard.values():
        numbers = [int(it) for it in events if it != "agent-away"]
        assert (len(events) - len(numbers), numbers) == (1, sorted(set(numbers)))


@contextmanager
def listening(*nodes):
    with (
        Cluster(*nodes) as cluster,
        Disco(cluster["b"].socket, timeout=DEADLINE) as disco,
        disco.listen("t") as messages,
    ):
        yield cluster, messages


def send(agent, *events, topic="t", payload=None):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        for event in events:
            disco.broadcast(topic, event, payload)


def test_rows_beyond_the_credit_a_second_restart_and_a_node_that_has_left():
    with listening("b", "a") as (cluster, messages):
        send(cluster["a"], "first")
        assert next(names(messages)) == "first"
        with Disco(cluster["a"].socket, timeout=DEADLINE) as a:
            a.leave()
        cluster["a"].wait()
        events = [str(it) for it in range(100)]  # each would be a batch of its own
        for _ in range(2):
            send(cluster["b"], *events)
            cluster["b"].stop()
            cluster.start("b", join=[]).wait_caught_up()
            send(cluster["b"], "local", "end")
            assert until_end(names(messages)) == [*events, "local"]
            assert not (cluster["b"].state / "listeners").exists()


def test_a_peer_that_restarts_meanwhile_is_missed():
    with listening("a", "b") as (cluster, messages):
        cluster["b"].stop()
        send(cluster["a"], "lost")
        cluster["a"].stop()
        cluster.start("a")
        cluster.start("b")
        assert next(names(messages)) == "agent-away"


@pytest.mark.parametrize("fault", ["damaged", "unwritable", "slept", "too much"])
def test_what_cannot_be_shown_to_be_complete_is_missed(fault):
    with listening("b") as (cluster, messages):
        file = cluster["b"].state / "listeners"
        if fault == "too much":
            send(cluster["b"], *["large"] * 200, payload={"": "x" * 16_000})
        elif fault == "unwritable":
            file.mkdir()
        cluster["b"].stop()
        if fault == "damaged":
            file.write_bytes(file.read_bytes()[:-1])
        elif fault == "slept":
            left = file.read_bytes()
            send(cluster.start("b"), "lost")
            cluster["b"].stop()
            file.write_bytes(left)  # as if that agent had not found the file
        cluster.start("b")
        assert next(it for it in names(messages) if it != "large") == "agent-away"


@pytest.mark.timeout(10 * DEADLINE)
@pytest.mark.parametrize("count", [200, in_soak(15_000)])
async def test_many_listeners_of_one_process_miss_nothing(count):
    async def first_of(messages):
        message = await anext(messages)
        return message.event or f"missed: {message.cause}"

    with Cluster("b") as cluster:
        async with (
            AsyncDisco(cluster["b"].socket, timeout=DEADLINE) as disco,
            AsyncExitStack() as stack,
        ):
            topics = [f"t{it}" for it in range(count)]
            listeners = [await stack.enter_async_context(disco.listen(it)) for it in topics]
            heard = asyncio.gather(*map(first_of, listeners))
            stopped = cluster["b"]
            await asyncio.to_thread(stopped.stop)
            await asyncio.to_thread(cluster.start, "b")
            for topic in topics:
                await disco.broadcast(topic, "next")
            found = dict(Counter(await heard))
            log = "\n".join([*stopped.lines, *cluster["b"].lines])
            assert found == {"next": count}, f"{found}\n{log}"


async def test_a_full_socket_does_not_cost_the_others_their_last_rows(monkeypatch):
    monkeypatch.setattr(connections, "LAST_WORDS", DEADLINE)
    monkeypatch.setattr(connections, "LAST_WORDS_MAX", DEADLINE)
    monkeypatch.setattr(connections, "LAST_BUFFER_BYTES", 100_000)
    last, asked = [1, 0, {"": "x" * 1_000_000}], []

    def read(full, reading):
        with closing(full), closing(reading):
            return reading.receive(DEADLINE / 2)

    with scratch_directory() as directory, ThreadPoolExecutor(1) as pool:
        local = connections.LocalSocket(str(directory / "a.sock"))
        local.start(lambda name, *_: asked.append(name))
        full = Connection(local.path)
        full.send(b"request")
        await until(lambda: full.receive() or len(asked) == 1)
        reading = Raw(local.path)
        reading.send("ping")
        await until(lambda: len(asked) == 2)
        for name in asked:
            local.send(name, msgpack.packb(last))
        answer = pool.submit(read, full, reading)
        local.close()
        assert answer.result() == last


@pytest.mark.root
def test_another_user_does_not_resume():
    def resuming(agent, incarnation):
        with agent.raw() as raw:
            return raw.answer_to(raw.send("listen", topics=["t"], resume=incarnation))[2]

    with listening("b") as (cluster, _):
        incarnation = cluster["b"].status()["incarnation"]
        cluster["b"].stop()
        agent = cluster.start("b", settings={"socket_mode": "0666"})
        cluster.directory.chmod(0o755)
        assert resuming(agent, incarnation) == [["resumed"]]
        assert as_user(STRANGER, lambda: resuming(agent, incarnation)) == []


def test_an_agent_without_listeners_writes_nothing():
    with Cluster("b") as cluster:
        with Disco(cluster["b"].socket, timeout=DEADLINE) as disco:
            disco.listen("t").close()
            disco.broadcast("t", "e")
        cluster["b"].stop()
        assert not os.path.lexists(cluster["b"].state / "listeners")
