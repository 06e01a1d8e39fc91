"""Two agents, a `PresenceApp` with its sockets, and outside clients: random steps and faults.

A seed fixes the steps, though not their timing. The server runs in the test's event loop, and the
outside clients block that loop. So their events are in flight while the server takes a request.
"""

import asyncio
import random
import signal
import time
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import count

from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from tests.adapters.phoenix_model import FENCE, HOME, NODES, PEER, Model
from tests.adapters.presence_app import authorize
from tests.agent.harness import Cluster
from tests.agent.programs import cut_off
from tests.phoenix.sockets import connected
from tests.waiting import DEADLINE, until

TOPICS = [f"t{it}" for it in range(16)]
SOCKETS = ["s0", "s1", "s2", "s3"]
PROBE = "probe"  # the socket that finds the end of a round
# A partition hides a node after `down_after`, but a slow one has `restart_grace`.
TIMING = {
    "timing.heartbeat_interval": "200ms",
    "timing.suspect_after": "500ms",
    "timing.down_after": "1800ms",
    "timing.restart_grace": f"{2 * DEADLINE:g}s",
    "timing.settle_after": "100ms",  # a restart soon after the first start waits for it
}
FLOOD_MESSAGES, FLOOD_TEXT = 450, "x" * 15_000  # of each node; both together overflow a queue


async def _repeat(scope, topic, key, event, payload):
    return event, payload


@asynccontextmanager
async def world_of(seed):
    """Yield a `World` in which each topic has a channel."""
    async with AsyncExitStack() as stack:
        cluster = stack.enter_context(Cluster(settings=TIMING))
        sockets = {it: cluster.start(it, program=cut_off.__name__).socket for it in NODES}
        cluster.wait_acquainted()
        outside = {it: stack.enter_context(Disco(sockets[it], timeout=DEADLINE)) for it in NODES}
        disco = await stack.enter_async_context(AsyncDisco(sockets[HOME], timeout=DEADLINE))
        app = PresenceApp(
            authorize, disco=disco, broadcasts=True, on_push=_repeat, idle=100 * DEADLINE
        )
        clients = {it: await stack.enter_async_context(connected(app)) for it in [*SOCKETS, PROBE]}
        world = World(seed, cluster, outside, app, clients)
        async with asyncio.TaskGroup() as readers:  # a wrong frame ends the test at once
            tasks = [readers.create_task(world.read(it)) for it in clients]
            await world.begin()
            yield world
            for task in tasks:
                task.cancel()


class World:
    def __init__(self, seed, cluster, outside, app, clients):
        self.luck = random.Random(seed)
        self._cluster, self._outside, self._clients = cluster, outside, clients
        self._app = app
        self._model = Model()
        self._keys = (f"k{it}" for it in count())
        self._channels = {}  # by socket and topic, from the join to the leave that was sent
        self._tracks = {}  # of the outside clients, by key
        self._nodes = list(NODES)  # those whose agents answer
        self._may_block = True
        self._began = time.monotonic()

    def note(self, text):
        """Print a step; pytest shows them after a failure."""
        print(f"{time.monotonic() - self._began:7.3f} {text}")

    async def read(self, socket):
        while True:
            self._model.take(socket, await self._clients[socket].read())

    # ---- rounds

    async def begin(self):
        await self._join(PROBE, FENCE)
        await self._renew(TOPICS)
        await self._settle()

    async def play(self, fault, *arguments):
        """Play a round with one of the faults below, and compare."""
        self.note(f"ROUND {fault.__name__} {arguments}")
        await fault(self, *arguments)
        await self._settle()
        await self._renew(self.luck.sample(TOPICS, len(TOPICS) // 3))

    async def finish(self):
        """Show that no topic has silently lost its watch or its listener."""
        self.note("ROUND of all topics")
        for topic in TOPICS:
            await self._track(HOME, topic)
            for node in NODES:
                await self._send(node, topic)
        await self._settle()

    async def _renew(self, topics):
        """Make topics idle: a watch that was opened stays until the last channel has left."""
        for key in [it for it in self._tracks if self._model.metas[it].topic in topics]:
            await self._untrack(key)
        await self._agree()
        for socket, topic in [it for it in self._channels if it[1] in topics]:
            await self._leave(socket, topic)
        await self._pass_fence()
        for topic in topics:
            await self._join(self.luck.choice(SOCKETS), topic)
        await self._agree()

    async def _settle(self):
        """Wait until nothing of this round is on its way, so that the next has no excuse."""
        await self._agree()
        topics = sorted({topic for _, topic in self._channels} - {FENCE})
        for topic in topics:  # a join is answered when its topic has resumed
            await self._join(PROBE, topic)
        await self._pass_fence()
        for topic in topics:
            await self._leave(PROBE, topic)
        await self._pass_fence()
        self._model.write_off()
        self._model.end_round()

    async def _pass_fence(self):
        """Wait for a meta and a message of each node, which follow its earlier ones."""
        await self._agree()
        keys = [await self._track(it, FENCE) for it in NODES]
        await self._drain(FENCE)
        for key in keys:
            await self._untrack(key)
        await self._agree()

    async def _drain(self, topic):
        """Send messages until the latest have arrived; `missed` may stand for the first ones."""
        while True:
            for node in NODES:
                await self._send(node, topic)
            await self._agree()
            if self._model.has_latest(topic):
                return

    async def _agree(self):
        def awaited():
            return self._model.awaited(lambda it: self._clients[it.socket].shown(it.topic))

        with suppress(TimeoutError):
            await until(lambda: not any(awaited()))
        assert not any(awaited()), "\n".join(awaited())

    # ---- actions

    async def _call(self, function, *arguments, **options):
        if self._may_block:
            return function(*arguments, **options)
        return await asyncio.to_thread(function, *arguments, **options)

    def _note_action(self, text, *names):
        if PROBE not in names and FENCE not in names:
            self.note(text)

    async def _join(self, socket, topic, *, is_tracked=False):
        key = next(self._keys) if is_tracked else None
        self._note_action(f"{socket} joins {topic} with the key {key}", socket)
        channel = self._channels[socket, topic] = self._model.join(socket, topic, key)
        payload = {"key": key} if key else {}
        channel.join_ref = await self._clients[socket].send(topic, "phx_join", payload)

    async def _leave(self, socket, topic):
        self._note_action(f"{socket} leaves {topic}", socket)
        channel = self._channels.pop((socket, topic))
        self._model.leave(channel)
        channel.leave_ref = await self._clients[socket].send(topic, "phx_leave")

    async def _track(self, node, topic):
        key = next(self._keys)
        self._note_action(f"{node} tracks {key} in {topic}", topic)
        self._model.track(node, topic, key)
        self._tracks[key] = await self._call(self._outside[node].track, topic, key)
        return key

    async def _untrack(self, key):
        meta = self._model.metas[key]
        self._note_action(f"{meta.node} removes {key} from {meta.topic}", meta.topic)
        self._model.untrack(key)
        await self._call(self._tracks.pop(key).close)

    async def _send(self, node, topic, text=""):
        payload = self._model.send(node, topic)
        if not text:
            self._note_action(f"{node} sends {payload['number']} to {topic}", topic)
        await self._call(self._outside[node].broadcast, topic, "numbered", payload | {"text": text})

    # ---- random steps

    async def _steps(self, number, *, yields=True):
        """Take steps without waiting for their effects."""
        steps = [self._toggle, self._rejoin, self._message, self._message, self._race]
        if self._model.excuses.has_diffs:
            steps += [self._arrive, self._depart, self._visit]
        for _ in range(number):
            await self.luck.choice(steps)(self.luck.choice(TOPICS))
            if yields:
                await self._yield()

    async def _yield(self):
        """Let the server get some of the way, or all of it."""
        for _ in range(self.luck.choice([0, 1, 2, 3, 4, 6, 10, 100])):
            await asyncio.sleep(0)

    def _sockets_in(self, topic):
        return [socket for socket, it in self._channels if it == topic]

    async def _toggle(self, topic):
        if (socket := self.luck.choice(SOCKETS), topic) in self._channels:
            await self._leave(socket, topic)
        else:
            is_tracked = self._model.excuses.has_diffs and self.luck.random() < 0.4
            await self._join(socket, topic, is_tracked=is_tracked)

    async def _rejoin(self, topic):
        for socket in self._sockets_in(topic):
            await self._leave(socket, topic)
        await self._toggle(topic)

    async def _race(self, topic):
        """Let a message or a meta cross the end of a subscription and the start of the next."""
        has_meta = self._model.excuses.has_diffs and self.luck.random() < 0.5
        event = self.luck.choice([self._arrive, self._visit]) if has_meta else self._message
        for step in self.luck.sample([self._rejoin, event], 2):
            await step(topic)
            await self._yield()

    async def _message(self, topic):
        await self._send(self.luck.choice(self._nodes), topic)

    async def _arrive(self, topic):
        return await self._track(self.luck.choice(self._nodes), topic)

    async def _depart(self, _):
        if keys := [it for it in self._tracks if self._model.metas[it].node in self._nodes]:
            await self._untrack(self.luck.choice(keys))

    async def _visit(self, topic):
        await self._untrack(await self._arrive(topic))

    def _some_watched(self, number):
        topics = [it for it in TOPICS if self._sockets_in(it)]
        return self.luck.sample(topics, min(number, len(topics)))

    # ---- faults

    async def calm(self):
        await self._steps(40)

    async def last_pushes(self):
        """Further sockets push and go. Their messages must arrive despite requests that hang."""
        for topic in self._some_watched(8):
            await self._steps(3)
            self.note(f"a socket pushes to {topic} and goes")
            async with connected(self._app) as client:
                await client.join(topic)
                if self.luck.random() < 0.5:
                    client.fail_sends()
                for _ in range(self.luck.randint(1, 4)):
                    await client.send(topic, "numbered", self._model.send(HOME, topic))
                    await self._yield()
                    hanging = {"key": "gone", "hang": 1}
                    others = [(topic, "update"), ("other", "phx_join"), ("phoenix", "heartbeat")]
                    await client.send(*self.luck.choice(others), hanging)
                    await self._yield()

    async def flood(self):
        """A blocked server gets `missed`; one that reads may keep up."""
        (topic,) = self._some_watched(1)
        self.note(f"both nodes flood {topic}")
        self._model.excuses.missed = {topic}
        for number in range(FLOOD_MESSAGES):
            for node in NODES:
                await self._send(node, topic, FLOOD_TEXT)
            if number % 50 == 0:
                await self._steps(1, yields=number == 0)
        await self._steps(5)
        await self._drain(topic)

    async def block_server(self):
        await self._steps(5)
        self.note("the server's loop is blocked")
        for topic in self.luck.choices(TOPICS, k=12):
            await self.luck.choice([self._rejoin, self._message, self._arrive, self._visit])(topic)
        time.sleep(self.luck.uniform(0.1, 0.6))
        await self._steps(5)

    async def stall(self, node):
        await self._steps(5)
        self.note(f"SIGSTOP for {node}")
        self._nodes.remove(node)
        self._cluster[node].signal(signal.SIGSTOP)
        try:
            await self._steps(12)
            await asyncio.sleep(self.luck.uniform(0.1, 0.8))
        finally:
            self._cluster[node].signal(signal.SIGCONT)
        self.note(f"SIGCONT for {node}")
        self._nodes = list(NODES)
        await self._steps(5)

    async def kill(self, node):
        self._model.excuses.hidden = node
        await self._steps(5)
        self.note(f"SIGKILL for {node}")
        self._model.excuses.missed = {*TOPICS, FENCE}
        self._model.lose_agent()
        self._nodes.remove(node)
        self._cluster[node].kill()
        await self._start_again(node)

    async def restart(self, node):
        await self._steps(5)
        self.note(f"SIGTERM for {node}")
        self._nodes.remove(node)
        self._may_block = False  # a stopping agent waits only briefly for a client to read
        stopping = asyncio.create_task(asyncio.to_thread(self._cluster[node].stop))
        await self._steps(5)
        assert await stopping == 0
        self._may_block = True
        await self._start_again(node)

    async def quiet_restart(self, node):
        """No meta changes, so any diff is wrong."""
        for name in [name for name, it in self._channels.items() if it.key]:
            await self._leave(*name)
        await self._settle()
        self._model.excuses.has_diffs = False
        await self.restart(node)

    async def _start_again(self, node):
        await self._steps(8)
        for topic in self._some_watched(3):
            await self._message(topic)
        self.note(f"start of {node}")
        # The loop is blocked, so these events precede the server's return.
        self._cluster.start(node, program=cut_off.__name__)
        self._outside[node].members()  # unlike a broadcast, it is repeated on a new connection
        self._nodes = list(NODES)
        for topic in self._some_watched(4):
            await self._send(node, topic)
        for topic in self._some_watched(4 * self._model.excuses.has_diffs):
            await self._untrack(await self._track(node, topic))
        await self._steps(8)
        # Until then, a stop of the other agent rightly causes `agent-away`.
        await asyncio.to_thread(self._cluster[node].wait_caught_up)

    async def partition(self):
        for topic in self._some_watched(2):
            await self._track(PEER, topic)
        await self._steps(5)
        await self._agree()
        self.note("the partition begins")
        self._model.excuses.hidden, self._model.excuses.missed = PEER, {*TOPICS, FENCE}
        self._model.lose_agent()
        flag = self._cluster.directory / cut_off.FLAG
        flag.touch()
        await self._steps(8)
        await until(self._is_peer_hidden)
        self.note("the peer is hidden")
        await self._steps(8)
        flag.unlink()
        self.note("the partition ends")
        await self._steps(5)
        await asyncio.to_thread(self._cluster.wait_acquainted)

    def _is_peer_hidden(self):
        channels, metas = self._model.joined(), self._model.metas
        shown = {metas[key].node for it in channels for key in it.keys}
        return PEER not in shown and all(it.missed_at >= it.lost_at for it in channels)
