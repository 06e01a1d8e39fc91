"""`watch_keys` of both clients, against real agents."""

import asyncio
import math
import os
import random
import signal
import time
from contextlib import contextmanager

import pytest

from discoagent import Disco, InvalidRequest, KeyEvent
from discoagent.adapters.phoenix import disconnect
from discoagent.aio import AsyncDisco
from discoagent.client._async import watch as async_watch
from discoagent.client._sync import watch as sync_watch
from discoagent.client.watching.keys import LOGOUT_TOPIC
from tests.adapters.presence_app import agent, disco  # noqa: F401
from tests.agent.harness import Cluster
from tests.client.clock import Clock
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures

GRACE = 1000


@contextmanager
def both_watches(socket, *topics, grace):
    """Yield each client's watch with a blocking `poll`."""
    with Disco(socket, timeout=DEADLINE) as blocking, asyncio.Runner() as runner:
        awaited = AsyncDisco(socket, timeout=DEADLINE)

        async def begin():
            return await awaited.watch_keys(*topics, grace=grace)

        one, two = blocking.watch_keys(*topics, grace=grace), runner.run(begin())
        try:
            yield {one: one.poll, two: lambda seconds: runner.run(two.poll(seconds))}
        finally:
            runner.run(awaited.close())


@pytest.mark.quick
@pytest.mark.parametrize("grace", [0, "50ms"])
def test_events_have_the_first_and_the_last_meta(agent, disco, grace):
    first = disco.track("devices", "a", meta={"n": 1})
    with both_watches(agent.socket, "devices", grace=grace) as watches:
        for poll in watches.values():
            event = poll(DEADLINE)
            assert (*event[:3], event.meta["n"]) == ("online", "devices", "a", 1)
            assert poll(DEADLINE) == KeyEvent("synced")
        with disco.track("devices", "a", meta={"n": 2}) as second:
            first.close()
            second.update(meta={"n": 3})
        for poll in watches.values():
            event = poll(DEADLINE)
            assert (*event[:3], event.meta["n"]) == ("offline", "devices", "a", 3)
            assert event.cause
            assert poll(0) is None


def test_a_logout_is_no_arrival(disco):
    disconnect(disco, "alice")
    with disco.watch_keys(LOGOUT_TOPIC, timeout=DEADLINE) as watch:
        assert next(watch).kind == "synced"


@pytest.mark.parametrize("grace", [-1, "soon", None, math.inf, math.nan])
def test_an_invalid_grace_is_refused(disco, grace):
    with pytest.raises(InvalidRequest, match="grace: must"):
        disco.watch_keys("t", grace=grace)


async def test_a_return_that_arrives_while_the_loop_is_blocked_is_no_leave(agent, disco):
    async with AsyncDisco(agent.socket) as own, own.watch_keys("busy", grace=1) as watch:
        await anext(watch)
        for key in "ab":
            disco.track("busy", key).close()
        disco.track("busy", "c")
        assert [(await anext(watch)).key for _ in range(3)] == ["a", "b", "c"]
        disco.track("busy", "a")
        time.sleep(1.1)
        assert (await anext(watch))[:3] == ("offline", "busy", "b")


class World:
    """Users on host b, watchers on host a, and a model of the events that these must get."""

    def __init__(self, cluster, local, remote, watches, clock):
        self.cluster, self.local, self.remote = cluster, local, remote
        self.watches, self.clock = watches, clock
        self.tracks, self.present, self.ends, self.checks = {}, set(), {}, 0

    def toggle(self, key, device):
        if (key, device) in self.tracks:
            self.tracks.pop((key, device)).close()
        else:
            self.tracks[key, device] = self.remote.track("t", key)
        self.check(self.tracks)

    def wait(self):
        self.clock.offset += 0.6 * GRACE
        self.check(self.tracks)

    def partition(self, periods):
        os.kill(self.cluster["b"].pid, signal.SIGSTOP)
        try:
            self.check({})
            self.clock.offset += periods * GRACE
            self.check({})
        finally:
            os.kill(self.cluster["b"].pid, signal.SIGCONT)
        self.check(self.tracks)

    def restart(self):
        self.toggle(f"leaver{self.checks}", 0)
        self.toggle(*list(self.tracks)[-1])
        self.cluster["a"].stop()
        for watch, poll in self.watches.items():
            while not watch._progress._away:
                assert poll(0.01) is None
        self.clock.offset += 2 * GRACE
        self.cluster.start("a")
        self.ends = dict.fromkeys(self.ends, self.clock.offset + GRACE)
        self.check(self.tracks)

    def check(self, visible):
        now, present = self.clock.offset, {key for key, _ in visible}
        before = self.present | self.ends.keys()
        self.ends |= dict.fromkeys(self.present - present, now + GRACE)
        self.ends = {key: end for key, end in self.ends.items() if end > now and key not in present}
        self.present, after = present, present | self.ends.keys()
        expected = sorted(("online" if it in after else "offline", it) for it in before ^ after)

        wait_until(lambda: sum(map(len, self.local.presence("t").values())) == len(visible))
        self.checks += 1
        self.local.track("marks", str(self.checks))
        for watch, poll in self.watches.items():
            events = []
            while (event := poll(DEADLINE))[:3] != ("online", "marks", str(self.checks)):
                events.append(event)
            while event := poll(0):
                events.append(event)
            assert sorted((it.kind, it.key) for it in events if it.topic == "t") == expected
            held = [*watch._progress._meta_counts, *watch._progress._periods._periods]
            assert sorted(key for topic, key in held if topic == "t") == sorted(after)


@pytest.mark.parametrize("seed", [0, *(pytest.param(it, marks=pytest.mark.soak) for it in (1, 2))])
def test_events_and_memory_agree_with_a_model(monkeypatch, seed):
    clock, chance = Clock(), random.Random(seed)
    for module in (sync_watch, async_watch):
        monkeypatch.setattr(module, "time", clock)
    with (
        Cluster("a", "b", settings={"timing.down_after": "6s"}) as cluster,
        Disco(cluster["a"].socket, timeout=DEADLINE) as local,
        Disco(cluster["b"].socket, timeout=DEADLINE) as remote,
        both_watches(cluster["a"].socket, grace=GRACE) as watches,
    ):
        world = World(cluster, local, remote, watches, clock)
        steps = [(world.toggle, chance.choice("abcd"), chance.randrange(2)) for _ in range(80)]
        steps += [(world.wait,)] * 25 + [(world.restart,)] * 2
        steps += [(world.partition, 0.6), (world.partition, 1.2)]
        chance.shuffle(steps)
        for step, *arguments in [(world.toggle, "stays", 0), *steps]:
            step(*arguments)
