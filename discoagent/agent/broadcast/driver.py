"""The driver of the exchange: its clock, its messages, and its share of the agent's time."""

import asyncio
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from discoagent.agent.broadcast import pause_file
from discoagent.agent.broadcast.streams import ListenerStreams
from discoagent.agent.driver import Driver, PushPace
from discoagent.agent.local_api.connections import LocalSocket
from discoagent.agent.local_api.multiplexed import Multiplexed
from discoagent.agent.local_api.operations import BroadcastCall
from discoagent.agent.local_api.replies import Caller
from discoagent.broadcast import codec
from discoagent.broadcast.exchange import Exchange
from discoagent.broadcast.listeners import Listener, Listeners
from discoagent.broadcast.pause import Pause
from discoagent.broadcast.ring import Ring
from discoagent.core.effects import Answer, Greeted, Send, StateChanged, TopicPollReceived
from discoagent.core.entry import BROADCASTS, Cause, CauseWord
from discoagent.core.messages import PackedBatch, PackedFetch
from discoagent.core.peer import PRESENT
from discoagent.system.timers import no_later_than
from discoagent.system.troubles import Troubles
from discoagent.wire.fields import WireError

TICK = 0.5
SHARE, BURST = 0.25, 0.05  # of the time, at most; and the seconds of work that need not wait
ROUND_SECONDS_MAX = 0.001  # before other work gets a turn
SECONDS_A_BYTE = 10e-9  # of libzmq's thread, which also encrypts the heartbeats
FETCH_SECONDS = 0.000_5  # that a round of Fetches counts, so that most of `node_messages` is left
WAKES_AT_ONCE = 64
STOP_SECONDS = 0.05  # for the last deliveries to local listeners


class ExchangeDriver:
    """Drives the exchange of one incarnation. It has no timer while nothing is held or wanted."""

    def __init__(self, driver: Driver, socket: LocalSocket, counters: Counter[str]) -> None:
        self._driver, self._replica, self._now = driver, driver.replica, driver.now
        self._socket = socket
        self._loop = asyncio.get_running_loop()
        self._troubles = Troubles("broadcast")
        counters.update(dict.fromkeys(("sent", "refused", "forwarded", "received", "missed"), 0))
        self._exchange = Exchange(
            self._replica.id,
            Listeners(counters, self._report_slow),
            Ring(),
            counters=counters,
            wall_ms=driver.wall_ms,
            behind=self._report_behind,
            peer=self._replica.peer,
        )
        self.streams = ListenerStreams(self._exchange, socket, driver.wall_ms)
        self._pace, self._fetch_pace = PushPace(SHARE, BURST), PushPace(SHARE, BURST)
        self._unpaid = 0.0  # seconds of work outside the rounds
        self._answers: dict[Callable[[], None], asyncio.TimerHandle] = {}  # of fast senders
        self._ticker: asyncio.TimerHandle | None = None
        self._next_round: asyncio.TimerHandle | None = None
        self._is_announced = self._is_stopped = False
        driver.on(TopicPollReceived, self._polled)
        driver.on(StateChanged, lambda effect: self.follow(effect.replica.node))
        driver.on(Greeted, lambda effect: self.connected(effect.endpoint))

    def stop(self) -> None:
        """Give the last messages to peers and listeners, and answer the senders that wait."""
        self._is_stopped = True
        for timer in (self._ticker, self._next_round, *self._answers.values()):
            if timer is not None:
                timer.cancel()
        for answer in self._answers:
            answer()
        for asker, frame in self._exchange.stop(self._now()):
            # Over the DEALER, because the ROUTER does not linger. Another incarnation of that node
            # has not asked.
            if (peer := self._replica.peer(asker.node)) is not None and peer.replica == asker:
                self._driver.run([Send((peer.endpoint,), PackedBatch(frame))])
        self._deliver_rest()
        self._troubles.clear()

    def _deliver_rest(self) -> None:
        until = self._loop.time() + STOP_SECONDS
        while self._deliver() and self._loop.time() < until:
            pass

    # ---- restarts

    def pause(self, file: Path) -> None:
        """After `stop`, prepare the listeners and the file for the next incarnation."""
        if not self._exchange.listeners.bits:
            return
        self._follow_all()
        self._deliver_rest()
        peers = (self._replica.peer(it.replica.node) for it in self._driver.members())
        present = [it.replica for it in peers if it is not None and it.state in PRESENT]
        if (pause := self._exchange.pause(present, self._now())) is not None:
            pause_file.put(file, pause)
            self.streams.pause(pause.incarnation)

    def restore(self, pause: Pause) -> None:
        """Collect messages for the listeners of the previous incarnation."""
        self._exchange.restore(pause, self._now())
        self._work_soon()

    def caught_up(self) -> None:
        """Process that the agent knows its cluster again."""
        self._exchange.check_pause()
        self._work_soon()

    # ---- local users

    def post(self, uid: int, call: BroadcastCall, answer: Callable[[], None]) -> None:
        """Take a message, and call `answer` once its user may send the next one."""
        body = codec.body(call.event, call.payload, uid, call.via, self._driver.wall_ms())
        wait = self._exchange.post(uid, call.topic, body, self._now())
        if not self._is_announced:
            self._announce()
        self._work()
        if wait:
            self._answers[answer] = self._loop.call_later(wait, self._answer, answer)
        else:
            answer()

    def _answer(self, answer: Callable[[], None]) -> None:
        del self._answers[answer]
        answer()

    def _announce(self) -> None:
        """Tell the peers that this node has messages. No other node ever gets a Fetch."""
        self._is_announced = True
        if (record := self._replica.own.record) is not None:
            cause = Cause(CauseWord.UPDATED, b"", self._driver.wall_ms())
            self._driver.update_record(
                replace(record, features=(*record.features, BROADCASTS)), cause
            )

    def listen(self, caller: Caller, topics: frozenset[str], resume: int | None) -> None:
        """Add a listener, which the incarnation `resume` may have paused. Raises InvalidRequest."""
        self._follow_all_if_unused()
        self.streams.open(caller, topics, resume, self._now())
        self._work_soon()

    def subscribe(
        self,
        stream: Multiplexed[Listener],
        topics: list[str],
        resume: int | None,
        answer: Callable[[list[str]], None],
    ) -> None:
        """Add a listener for each topic; `answer` gets the topics that could not resume."""
        self._follow_all_if_unused()
        self.streams.subscribe(stream, topics, resume, self._now(), answer)
        self._work_soon()

    def _follow_all_if_unused(self) -> None:
        """Call this before adding a listener, so that earlier losses cause no `missed`."""
        if not self._exchange.listeners.bits:
            self._follow_all()

    # ---- other nodes

    def follow(self, node: str) -> None:
        """Process that a node's state or its member record may have changed."""
        if self._exchange.listeners.bits:
            self._exchange.fetcher.follow(node, self._replica.peer(node), self._now())
            self._work_soon()

    def connected(self, endpoint: str) -> None:
        """Process a new connection to an endpoint, or that the node there now knows this one."""
        if self._exchange.listeners.bits:
            self._exchange.fetcher.connected(endpoint)
            self._work_soon()

    def _follow_all(self) -> None:
        fetcher, now = self._exchange.fetcher, self._now()
        for node in {*fetcher.nodes, *self._replica.nodes_with(BROADCASTS)}:
            fetcher.follow(node, self._replica.peer(node), now)

    def _polled(self, effect: TopicPollReceived) -> None:
        began, frame = time.thread_time(), effect.message.frame
        try:
            if type(effect.message) is PackedFetch:
                self._exchange.asked(effect.sender, frame, self._now())
            else:
                self._exchange.answered(effect.sender, frame, self._now())
        except WireError as error:
            self._driver.log.nonsense("broadcast", effect.sender.node, error)
            return
        if self._exchange.can_deliver:  # a Batch that was ignored must not delay other nodes
            self._unpaid += time.thread_time() - began + len(frame) * SECONDS_A_BYTE
        self._work(at_once=True)

    def _report_slow(self, uid: int) -> None:
        text = f"a listener of uid {uid} is too far behind: it loses messages, and gets `missed`"
        self._troubles.report(uid, text, "let its program read faster, or listen to less")

    def _report_behind(self, node: str) -> None:
        text = f"node {node} discarded messages before this agent had read them for its listeners"
        advice = "unless this agent was stopped, send less there, and check network and load"
        self._troubles.report(node, text, advice)

    # ---- rounds

    def _tick(self) -> None:
        if self._exchange.listeners.bits:
            self._follow_all()
        self._exchange.tick(self._now())
        self._ticker = None
        self._work_soon()

    def _due(self) -> float | None:
        """Return the time of the next round; None if there is no work."""
        exchange = self._exchange
        if exchange.server.is_due or exchange.can_deliver or exchange.listeners.woken:
            return self._pace.next
        return max(self._pace.next, self._fetch_pace.next) if exchange.fetcher.is_due else None

    def _work(self, *, at_once: bool = False) -> None:
        """Run a round now, if it is due. `at_once`: this is no turn of the local socket."""
        due = self._due()
        if due is not None and due <= self._loop.time() and not self._is_stopped:
            self._round(at_once=at_once)
        self._work_soon()

    def _work_soon(self) -> None:
        if self._is_stopped:
            return
        if self._ticker is None and not self._exchange.is_idle:
            self._ticker = self._loop.call_later(TICK, self._tick)
        if (due := self._due()) is not None:
            self._next_round = no_later_than(self._loop, self._next_round, due, self._planned_round)

    def _planned_round(self) -> None:
        self._next_round = None
        self._work(at_once=True)

    def _round(self, *, at_once: bool) -> None:
        """Serve, deliver and fetch, for a moment."""
        exchange, clock = self._exchange, self._loop.time
        began, until = time.thread_time(), clock() + ROUND_SECONDS_MAX
        seconds, self._unpaid = self._unpaid, 0.0
        while True:
            if exchange.server.is_due and (answer := exchange.serve(self._now())) is not None:
                self._driver.run([Answer(answer[0], PackedBatch(answer[1]))])
                seconds += len(answer[1]) * SECONDS_A_BYTE
            if exchange.can_deliver:
                exchange.deliver()
            if not (exchange.server.is_due or exchange.can_deliver) or clock() >= until:
                break
        seconds += time.thread_time() - began
        if exchange.listeners.woken and at_once:
            self._socket.serve_after(self._wake, until)
        else:
            self._wake(until)
        began = time.thread_time()
        self._fetch(until)
        self._pace.took(seconds + time.thread_time() - began, clock())

    def _wake(self, until: float) -> None:
        """Let connections send the new rows. That time is their users', as with watches."""
        woken = self._exchange.listeners.woken
        while woken:
            for _ in range(min(len(woken), WAKES_AT_ONCE)):
                self.streams.wake(woken.popleft())
            if self._loop.time() >= until:
                return

    def _fetch(self, until: float) -> None:
        clock = self._loop.time
        if not self._exchange.fetcher.is_due or clock() < self._fetch_pace.next:
            return
        sent = 0
        for sent, (endpoint, frame) in enumerate(self._exchange.fetches(self._now()), 1):
            self._driver.run([Send((endpoint,), PackedFetch(frame))])
            if sent >= WAKES_AT_ONCE and clock() >= until:
                break
        if sent:
            self._fetch_pace.took(FETCH_SECONDS, clock())

    def _deliver(self) -> bool:
        """Take one step towards the listeners; return whether there was one."""
        if self._exchange.listeners.woken:
            self._wake(0.0)
        elif self._exchange.can_deliver:
            self._exchange.deliver()
        else:
            return False
        return True
