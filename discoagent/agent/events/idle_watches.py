"""The watches of multiplexed streams: topics without metas, which cost only an entry in a table.

The first event of a topic turns its subscription into an ordinary watch. Until then the client
needs no token for it: the token of the stream's latest `subscribe` is valid for all idle topics,
because each `opened` row precedes that answer.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from discoagent.agent.context import Context
from discoagent.agent.events.event_log import EventLog
from discoagent.agent.events.resume import Resumer, ResumeRequest
from discoagent.agent.events.watches import Watches
from discoagent.agent.local_api import event_rows
from discoagent.agent.local_api.multiplexed import Multiplexed
from discoagent.agent.local_api.operations import SubscribeCall
from discoagent.agent.local_api.queries import Scope
from discoagent.agent.local_api.replies import Caller
from discoagent.api import protocol
from discoagent.api.rules import WAIT_MS_MAX
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import Kind
from discoagent.errors import DiscoError, InvalidRequest
from discoagent.quota import Quota

IDLE_WATCHES_MAX = 400_000
IDLE_WATCHES_PER_USER_MAX = 125_000  # so that two users can resume in any order


@dataclass(slots=True)
class _Request:
    """A `subscribe`. Until it is answered, an event declines its topic and opens no watch."""

    number: int
    is_answered: bool = False
    declined: dict[str, str] = field(default_factory=dict)
    missed: Iterable[bytes] = ()  # the events since its token
    resume: Callable[[], None] | None = None  # continues its answer once they are known


Stream = Multiplexed[_Request]


class IdleWatches:
    """The idle topics of all multiplexed streams of the kind `watch`."""

    def __init__(
        self, context: Context, watches: Watches, event_log: EventLog, resumer: Resumer
    ) -> None:
        self._socket, self._replies = context.socket, context.server
        self._spawn = context.lifecycle.spawn
        self._replica = context.driver.replica
        self._watches, self._event_log, self._resumer = watches, event_log, resumer
        self._by_topic: dict[str, list[Stream]] = {}
        self._quota = Quota[int](IDLE_WATCHES_MAX, IDLE_WATCHES_PER_USER_MAX)

    def __len__(self) -> int:
        return self._quota.taken

    def subscribe(self, stream: Stream, caller: Caller, call: SubscribeCall) -> None:
        """Add the topics that have no metas, and no events since the token. Answers when ready."""
        if call.resume is not None:
            raise InvalidRequest("resume: is only for streams of the kind listen", field="resume")
        if not self._quota.take(stream.uid, len(call.topics)):
            raise InvalidRequest(
                f"subscribe: uid {stream.uid} watches {self._quota.held(stream.uid)} idle topics, "
                "and cannot add these at the moment: unsubscribe from some",
                kind="limit",
                field="topics",
            )
        request = _Request(caller.number)
        for topic in call.topics:
            stream.topics[topic] = request
            self._by_topic.setdefault(topic, []).append(stream)
        self._replies.when_ready(caller, WAIT_MS_MAX, lambda: self._check(stream, request, call))

    def unsubscribe(self, stream: Stream, topic: str) -> None:
        """Remove a topic that the stream has."""
        del stream.topics[topic]
        self._quota.give_back(stream.uid)
        streams = self._by_topic[topic]
        streams.remove(stream)
        if not streams:
            del self._by_topic[topic]

    def activate(self, event: EntryEvent) -> None:
        """Open a watch for each subscription to this event's topic. Call it before publishing."""
        entry = event.entry or event.before
        if entry is None or entry.kind is not Kind.PRESENCE:
            return
        # Sending may close a connection, and with it other streams.
        while streams := self._by_topic.get(entry.name):
            stream = streams[0]
            if (request := stream.topics[entry.name]).is_answered:
                self._open_watch(stream, entry.name)
            else:
                self._decline(stream, request, entry.name)

    def _open_watch(self, stream: Stream, topic: str) -> None:
        self.unsubscribe(stream, topic)
        number, scope = stream.next_number(), Scope(None, frozenset([topic]))
        try:
            watch = self._watches.open(stream.name, number, scope, marked=True, uid=stream.uid)
        except DiscoError as error:
            stream.announce(topic, number)
            self._replies.fail(stream.caller._replace(number=number), error)
        else:
            self._watches.follow(watch)
            stream.announce(topic, number)

    def _decline(self, stream: Stream, request: _Request, topic: str) -> None:
        if stream.topics.get(topic) is request:
            self.unsubscribe(stream, topic)
            request.declined[topic] = "metas"

    def _check(self, stream: Stream, request: _Request, call: SubscribeCall) -> None:
        for topic in call.topics:
            if self._replica.some(Kind.PRESENCE, topic, None, 1):
                self._decline(stream, request, topic)
        topics = frozenset(it for it in call.topics if stream.topics.get(it) is request)
        if call.token is None or not topics:
            self._socket.send(stream.name, self._answer(request))
            return
        since = ResumeRequest(call.token, Scope(None, topics), steps=True)
        frames = self._check_missed(stream, request, since)
        request.resume = self._socket.stream(stream.name, frames)

    def _check_missed(
        self, stream: Stream, request: _Request, since: ResumeRequest
    ) -> protocol.Frames:
        """Decline each topic for which an ordinary watch from this token would get an event."""
        self._spawn(self._look_up(request, since))
        yield None
        for event in request.missed:
            if (topic := event_rows.name_in(event)) is not None:
                self._decline(stream, request, topic)
            yield b""
        return [self._answer(request)]

    async def _look_up(self, request: _Request, since: ResumeRequest) -> None:
        await self._resumer.prepare(since.token)
        request.missed = await self._resumer.missed(since)
        assert request.resume is not None  # the frames of a closed connection never start
        request.resume()

    def _answer(self, request: _Request) -> bytes:
        request.is_answered = True
        self._event_log.update_vector()
        result = {"declined": request.declined, "token": self._event_log.token()}
        return protocol.done(request.number, result)
