"""What the sockets of a `PresenceApp` may and must get. It has no I/O.

`Model.take` fails at once for a frame that is never right. `Model.awaited` names what has yet to
come. Times are ticks of one counter, and each meta has a key of its own.
"""

from collections import defaultdict
from dataclasses import dataclass, field
from itertools import count

from discoagent.phoenix.session import LEFT
from tests.phoenix.sockets import OK, error

NODES = HOME, PEER = "a", "b"  # the server uses the agent of `HOME`
FENCE = "fence"  # the topic whose metas and messages mark the end of a round


@dataclass
class Excuses:
    """What the fault of a round justifies."""

    missed: set = field(default_factory=set)  # topics
    hidden: str | None = None  # the node whose metas may leave and return
    has_diffs: bool = True


@dataclass
class Meta:
    topic: str
    node: str
    has_ended: bool = False


@dataclass(eq=False)
class Channel:
    """One join. Its messages are counted for each sending node, from 1."""

    socket: str
    topic: str
    key: str | None
    too_old: dict  # the number of the latest message that it must not get
    join_ref: str | None = None
    leave_ref: str | None = None
    is_left: bool = False  # the leave was sent
    due: dict | None = None  # the number of the next message; None until the join is answered
    got: dict = field(default_factory=lambda: dict.fromkeys(NODES, (0, 0)))  # a number and a time
    missed_at: int = 0
    lost_at: int = 0  # a `missed` must come after this time
    keys: set = field(default_factory=set)
    ever_shown: set = field(default_factory=set)
    must_show: set = field(default_factory=set)

    def __str__(self):
        return f"{self.socket} in {self.topic} (join {self.join_ref})"


class Model:
    def __init__(self):
        self.excuses = Excuses()
        self.metas = {}  # by key
        self.channels = []  # until the leave is answered
        self._tick = count(1).__next__
        self._sent = defaultdict(list)  # the time of each message, by topic and node
        self._old = defaultdict(int)  # the latest message that cannot be on its way any more
        self._receiving = {}  # by socket and topic: the channel between its two replies

    # ---- what the test does; each call precedes its action

    def join(self, socket, topic, key):
        """A listener may get a message that was on its way, but a new one none of its own node."""
        too_old = {it: self._old[topic, it] for it in NODES}
        if all(it.topic != topic for it in self.channels):
            too_old[HOME] = len(self._sent[topic, HOME])
        if key is not None:
            self.metas[key] = Meta(topic, HOME)
        self.channels.append(Channel(socket, topic, key, too_old))
        return self.channels[-1]

    def leave(self, channel):
        channel.is_left = True
        if channel.key is not None:
            self.untrack(channel.key)

    def track(self, node, topic, key):
        """The peer may merge the start and the end of a meta; the own agent shows each meta."""
        self.metas[key] = Meta(topic, node)
        if node == HOME and self.excuses.hidden != HOME:
            for channel in self.joined(topic):
                channel.must_show.add(key)

    def untrack(self, key):
        self.metas[key].has_ended = True

    def send(self, node, topic):
        """Return the payload of the next message."""
        self._sent[topic, node].append(self._tick())
        return {"node": node, "number": len(self._sent[topic, node])}

    def lose_agent(self):
        """Nobody can know what a dead or unreachable agent has lost, so all need `missed`."""
        for channel in self.joined():
            channel.lost_at = self._tick()

    def end_round(self):
        self.excuses = Excuses()
        self._old.update({name: len(times) for name, times in self._sent.items()})

    # ---- what the sockets get

    def take(self, socket, frame):
        _, ref, topic, event, payload = frame
        if event == "phx_reply":
            self._take_reply(socket, ref, payload)
            return
        channel = self._receiving.get((socket, topic))
        assert channel is not None, f"{socket} got {event} in {topic}, which it has not joined"
        if event == "presence_state":
            self._take_joins(channel, payload)
        elif event == "presence_diff":
            may_change = self.excuses.has_diffs or topic == FENCE
            assert may_change, f"{channel} got a diff without a change: {payload}"
            self._take_leaves(channel, payload["leaves"])
            self._take_joins(channel, payload["joins"])
        elif event == "missed":
            assert topic in self.excuses.missed, f"{channel} got missed without a reason"
            channel.missed_at = self._tick()
        else:
            assert event == "numbered", f"{channel} got {event}"
            self._take_message(channel, payload["node"], payload["number"])

    def _take_reply(self, socket, ref, payload):
        (channel,) = (
            it for it in self.channels if it.socket == socket and ref in (it.join_ref, it.leave_ref)
        )
        if ref == channel.join_ref and channel.is_left and payload == error(LEFT):
            return
        assert payload == OK, f"{channel} got the reply {payload}"
        if ref == channel.join_ref:
            channel.due = {it: len(self._sent[channel.topic, it]) + 1 for it in NODES}
            self._receiving[socket, channel.topic] = channel
        else:
            self.channels.remove(channel)
            self._receiving.pop((socket, channel.topic), None)

    def _take_joins(self, channel, presences):
        for key, each in presences.items():
            meta = self.metas[key]
            assert meta.topic == channel.topic, f"{channel} got {key} of {meta.topic}"
            assert len(each["metas"]) == 1, f"{channel} got {key} twice"
            if meta.node != self.excuses.hidden:
                assert key not in channel.ever_shown, f"{channel} got {key} again"
            channel.keys.add(key)
            channel.ever_shown.add(key)

    def _take_leaves(self, channel, presences):
        for key in presences:
            meta = self.metas[key]
            assert key in channel.keys, f"{channel} got a leave of {key}, which it does not show"
            assert meta.has_ended or meta.node == self.excuses.hidden, f"{channel} lost {key}"
            channel.keys.remove(key)

    def _take_message(self, channel, node, number):
        name, (former, _) = f"{channel} got message {number} of {node}", channel.got[node]
        assert number > channel.too_old[node], f"{name}, which is older than its join"
        assert number > former, f"{name} after {former}"
        if number > channel.due[node]:
            assert channel.topic in self.excuses.missed, f"{name}, but not {channel.due[node]}"
            channel.lost_at = max(channel.lost_at, self._time_of_loss(channel, node, number - 1))
        channel.got[node], channel.due[node] = (number, self._tick()), number + 1
        self._old[channel.topic, node] = max(self._old[channel.topic, node], number)

    def _time_of_loss(self, channel, node, number):
        """A message is lost after it was sent, and after the one before the gap has arrived."""
        return max(self._sent[channel.topic, node][number - 1], channel.got[node][1])

    # ---- what must come

    def joined(self, topic=None):
        """Return the channels whose join is answered, and which have not been left."""
        stay = (it for it in self._receiving.values() if not it.is_left)
        return [it for it in stay if topic in (None, it.topic)]

    def listed(self, topic):
        """Return the list of a topic as `Client.shown` does."""
        live = (key for key, it in self.metas.items() if it.topic == topic and not it.has_ended)
        return {key: [{}] for key in live}

    def has_latest(self, topic):
        """Return whether all channels of a topic have the latest message of each node."""
        sent = {it: len(self._sent[topic, it]) for it in NODES}
        return all(it.due[node] > sent[node] for it in self.joined(topic) for node in NODES)

    def awaited(self, shown):
        """Yield a line for each difference. `shown` returns the list of a channel's socket."""
        for channel in self.channels:
            if channel.due is None or channel.is_left:
                yield f"{channel} lacks a reply"
                continue
            if (actual := shown(channel)) != (expected := self.listed(channel.topic)):
                yield f"{channel} shows {actual}, not {expected}"
            if unseen := channel.must_show - channel.ever_shown:
                yield f"{channel} has never shown {sorted(unseen)}"
            if channel.lost_at > channel.missed_at:
                yield f"{channel} lacks missed after a loss"
            yield from self._awaited_messages(channel)

    def _awaited_messages(self, channel):
        for node, due in channel.due.items():
            last = len(self._sent[channel.topic, node])
            if due <= last and self._time_of_loss(channel, node, last) > channel.missed_at:
                yield f"{channel} lacks the messages {due} to {last} of {node}, or missed"

    def write_off(self):
        """Accept that the messages which `missed` has covered will not come."""
        for channel in self.joined():
            channel.due = {it: len(self._sent[channel.topic, it]) + 1 for it in NODES}
