"""The handshake: a node sends a Hello to each node that it discovers, immediately but paced.

The receiver starts pushing its changes to the sender before it answers, so no change is missed
between the answer and the first push.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import NamedTuple

from discoagent.core.digest import name_hash
from discoagent.core.effects import (
    Answer,
    Connect,
    Disconnect,
    Effect,
    Greeted,
    HelloRefused,
    IncarnationTooLow,
    NameConflict,
    NodeState,
    Send,
)
from discoagent.core.entry import ReplicaId
from discoagent.core.first_hellos import FirstHellos
from discoagent.core.limits import GREETINGS_IN_FLIGHT
from discoagent.core.member_reports import (
    ReportBudget,
    former_incarnation,
    hidden_notice,
    later_incarnation,
    member_reports,
    name_in_use,
    same_address,
)
from discoagent.core.membership import Membership
from discoagent.core.messages import (
    Hello,
    Refusal,
    RefusalKind,
    Welcome,
)
from discoagent.core.peer import NEVER, PRESENT, Peer, PendingQuestion

WIRE = (1, 1)
GREETING_TIMEOUT = 2.0  # after which a Hello without an answer is repeated
ANSWER_SECONDS = 15.0  # for which a connection awaits an answer: nine round trips with a second key
NAME_REFUSED_SECONDS = 10.0  # for another peer to accept a name that one has refused
LATE_SECONDS = 30.0  # for which the answer to a Hello that was repeated is still accepted
NOTE_INTERVAL = 60.0
NOTES_MAX = 1_000
SMALL_CLUSTER = 16  # up to so many peers, each Hello asks for the members
NO_MEMBERS = "no-members"  # a feature of a Hello: its Welcome need not list the members


class GreetedBack(NamedTuple):
    """A hidden peer that sent a message, and when it was greeted."""

    replica: ReplicaId
    at: float


class Handshake:
    """Sends Hellos, and answers those of peers."""

    def __init__(self, members: Membership) -> None:
        self._members = members
        self._queue: OrderedDict[str, None] = OrderedDict()
        self._said: dict[str, PendingQuestion] = {}  # Hellos without an answer, by endpoint
        self._repeated: dict[int, PendingQuestion] = {}  # earlier ones, by number
        self._unanswered: dict[str, float] = {}  # their endpoints, and the time of the first one
        self._invited: set[str] = set()  # those of them that an operator requested
        self._number = 0
        self.own: set[str] = {members.endpoint}  # all endpoints that lead to this node itself
        self._greeted_back: dict[str, GreetedBack] = {}
        self._in_vain: set[str] = set()  # peers whose Hello in return got no answer
        self._noted: dict[str, float] = {}
        self._strays: dict[ReplicaId, float] = {}  # agents of other clusters, and their last Hello
        self._lists_read, self._lists_sent = ReportBudget(), ReportBudget()
        self._next_list = NEVER  # when a Hello may ask for the members again
        self._first = FirstHellos(self._queue, self._said)
        self.is_deferred = False  # after the first Welcome, queued Hellos wait
        self.welcomed = False  # a peer has sent us the members of the cluster
        self._name_refused: tuple[ReplicaId, str, float] | None = None  # by, reason, since
        self._clone_stays: dict[ReplicaId, bool] = {}  # the last clone that greeted us

    # ---- sending

    def greet(self, endpoints: Iterable[str], now: float) -> list[Effect]:
        """Send a Hello to each endpoint, unless one is pending or the node there is known."""
        for endpoint in endpoints:
            if endpoint in self.own or self.greets(endpoint) or endpoint in self._queue:
                continue
            peer = self._members.peer_at(endpoint)
            if peer is None or not (peer.welcomed and peer.state in PRESENT):
                self._queue[endpoint] = None
        return self._pump(now)

    def again(self, endpoint: str, now: float) -> list[Effect]:
        """Send a Hello even if the node there is known."""
        if endpoint in self.own:
            return []
        pending = self._said.pop(endpoint, None)
        if pending is not None and pending.number:  # the transport may drop the new one
            self._repeated[pending.number] = pending
        return self._say(endpoint, now)

    def repeat_first(self, now: float) -> list[Effect]:
        """Repeat the unanswered Hellos that have reached a peer, unless one has welcomed us."""
        pending = [at for at, it in self._said.items() if it.number and at not in self._invited]
        due = [] if self.welcomed else filter(self._first.is_connected, pending)
        return [effect for endpoint in due for effect in self.again(endpoint, now)]

    def invite(self, endpoint: str, now: float) -> list[Effect]:
        """Send a Hello for an operator. This agent continues even if its node name is refused."""
        effects = self.again(endpoint, now)
        if effects:
            self._invited.add(endpoint)
        return effects

    def back(self, endpoint: str, now: float) -> list[Effect]:
        """Send a Hello to a node that seems to have returned, unless one is pending."""
        return [] if self.greets(endpoint) else self.again(endpoint, now)

    def ask_for_members(self, endpoint: str, now: float) -> list[Effect]:
        """Greet a peer in return before the first Welcome; among many, only a few at a time."""
        if self.greets(endpoint):
            return []
        in_return = sum(self._members.peer_at(it) is not None for it in self._said)
        if self._first.allows_in_return(in_return):
            return self.again(endpoint, now)
        self._queue[endpoint] = None
        self._queue.move_to_end(endpoint, last=False)  # it runs, and former peers may not
        return []

    def greet_own_endpoint(self, now: float) -> list[Effect]:
        """Send a Hello to the endpoint that we advertise: a clone advertises its original's."""
        return self._say(self._members.endpoint, now)

    def greet_clone(self, hello: Hello, sender: ReplicaId, now: float) -> list[Effect]:
        """Process a Hello with our own node name and node key, which only a clone has.

        If peers have accepted both agents, as on two sides of a split, no refusal ends either. So
        they greet each other, and the lower incarnation ends when the higher one answers.
        """
        if hello.cluster != self._members.cluster:
            return []
        higher = sender.incarnation > self._members.id.incarnation
        if hello.endpoint == self._members.endpoint:
            self._clone_stays = {sender: False}  # `greet_own_endpoint` alone decides
        elif hello.set_digest and self.welcomed:
            self._clone_stays = {sender: higher}
            return self.back(hello.endpoint, now)
        elif not hello.set_digest and (self.welcomed or higher):
            self._clone_stays = {sender: False}  # our refusal ends it, so its own must not end us
        return []

    def greet_back(self, sender: ReplicaId, now: float) -> list[Effect]:
        """Greet a peer that is down or forgotten here and sends messages, at most every 2 s."""
        known = self._members.peers.get(sender.node)
        if known is not None and known.state in PRESENT:
            self._in_vain.discard(sender.node)
            return []
        hidden = hidden_notice(self._members, sender, now)
        if hidden is None or sender.node in self._greeted_back:
            return []
        self._greeted_back[sender.node] = GreetedBack(sender, now)
        self._disown(hidden.you.endpoint)
        effects = self.greet([hidden.you.endpoint], now)
        if sender.node in self._in_vain:  # at once: the peer may have closed the link in 2 s
            effects.append(Answer(sender, hidden))
        return effects

    def tick(self, now: float) -> list[Effect]:
        """Repeat Hellos that got no answer. Until a peer has welcomed us, try any present peer."""
        effects = self._end_hellos(now)
        if not self.welcomed:
            self._first.tick(now)
        for peer in self._members.peers.values():
            if not peer.welcomed and peer.state in PRESENT:
                effects += self.greet([peer.endpoint], now)
        if not self.welcomed:  # regardless of pending Hellos: a seed may be gone for good
            here = [it.endpoint for it in self._members.peers.values() if it.state in PRESENT]
            if here and not any(map(self.greets, here)):
                effects += self.again(here[0], now)
        effects += self._notify_hidden(now) + self._pump(now)
        return effects + self._give_up(now)

    def _end_hellos(self, now: float) -> list[Effect]:
        """End the wait for answers that are overdue, so that the Hellos can be repeated."""
        for endpoint, asked in list(self._said.items()):
            if now - asked.at >= GREETING_TIMEOUT:
                del self._said[endpoint]
                self._repeated[asked.number] = asked
                self._unanswered.setdefault(endpoint, asked.at)
        for number, asked in list(self._repeated.items()):
            if asked.at > now - LATE_SECONDS:
                break
            del self._repeated[number]
        return self._close_unanswered(now)

    def _close_unanswered(self, now: float) -> list[Effect]:
        """Close connections over which no answer came for long; if there are many, the oldest.

        An answer comes over the connection of its Hello. If that ended with each timeout, a host
        that always needs longer could never be joined.
        """
        effects: list[Effect] = []
        for endpoint, since in list(self._unanswered.items()):
            few = len(self._unanswered) <= GREETINGS_IN_FLIGHT
            if endpoint in self._said or (few and now - since < ANSWER_SECONDS):
                continue
            del self._unanswered[endpoint]
            peer = self._members.peer_at(endpoint)
            if peer is None or not (peer.state in PRESENT or peer.kept):
                effects.append(Disconnect(endpoint))
        return effects

    def unreachable(self, endpoint: str) -> None:
        """Wait for no late answer from an endpoint to which no connection can be made.

        While its socket is open, the transport tries to connect again and again.
        """
        if endpoint in self._said or endpoint in self._unanswered:
            self._unanswered[endpoint] = NEVER

    def _notify_hidden(self, now: float) -> list[Effect]:
        """Notify each peer that was greeted back in vain of the endpoint that was tried.

        It may have no other reason to send a second one.
        """
        due = [it for it in self._greeted_back.values() if now - it.at >= GREETING_TIMEOUT]
        effects: list[Effect] = []
        for replica, _ in due:
            del self._greeted_back[replica.node]
            if hidden := hidden_notice(self._members, replica, now):
                self._in_vain.add(replica.node)
                effects.append(Answer(replica, hidden))
        return effects

    def _pump(self, now: float) -> list[Effect]:
        effects: list[Effect] = []
        if self.welcomed:
            while self._queue and len(self._said) < GREETINGS_IN_FLIGHT and not self.is_deferred:
                effects += self._say(self._queue.popitem(last=False)[0], now)
        elif self._queue:
            while (endpoint := self._first.next()) is not None:
                del self._queue[endpoint]
                effects += self._say(endpoint, now)
            effects += map(Connect, self._first.to_connect())
        return effects

    def link_up(self, endpoint: str, now: float) -> list[Effect]:
        """Process a new connection. Before the first Welcome, its Hello may be waiting for it."""
        if self.welcomed:
            return []
        self._first.link_up(endpoint)
        return self._pump(now)

    def link_down(self, endpoint: str) -> None:
        """Process the end of a connection."""
        self._first.link_down(endpoint)

    def _wants_list(self, endpoint: str, now: float) -> bool:
        """Return whether a Hello asks for the members, and count that list at once.

        If it counted on its arrival, all Hellos until then would ask.
        """
        members = self._members
        size = len(members.peers) + len(self._queue) + len(self._said)
        if not self.welcomed or size <= SMALL_CLUSTER:
            return True
        peer = members.peer_at(endpoint)
        if peer is not None and peer.state is NodeState.DOWN:  # its list heals a split
            if allowed := self._lists_read.allows(now):
                self._lists_read.spend(len(members.peers), now)
        elif allowed := now >= self._next_list:
            self._next_list = now + members.timing.heartbeat_interval
        return allowed

    def _say(self, endpoint: str, now: float) -> list[Effect]:
        self._number += 1
        members = self._members
        self._invited.discard(endpoint)
        self._said[endpoint] = PendingQuestion(self._number, now, members.real, endpoint)
        members.count_own()
        hello = Hello(
            self._number,
            members.cluster,
            members.endpoint,
            WIRE,
            () if self._wants_list(endpoint, now) else (NO_MEMBERS,),
            members.own.clock,
            members.digests.set if self.welcomed else 0,
        )
        return [Connect(endpoint), Send((endpoint,), hello)]

    # ---- answering

    def hello(
        self, hello: Hello, sender: ReplicaId, now: float
    ) -> tuple[Peer | None, list[Effect]]:
        """Answer a Hello; the returned peer is None if it was refused or came from this node."""
        members = self._members
        if sender == members.id:
            return None, self._met_ourselves(hello, now)
        refusal = self._refusal(hello, sender, now)
        if refusal is not None:
            return None, [Answer(sender, refusal), *self._note(hello, sender, refusal, now)]
        if sender.incarnation < members.latest(sender.node) or members.has_left(sender):
            return None, [Answer(sender, self._welcome(hello, sender, now))]
        known = members.peers.get(sender.node)
        effects: list[Effect] = []
        if known is not None and known.replica == sender:
            effects += self._met(known, hello.endpoint, now)
            peer: Peer | None = known
        else:
            peer, effects = members.learn(sender, hello.endpoint, 0.0, now, direct=True)
        if peer is None:
            return None, effects
        self._disown(peer.endpoint)
        peer.welcomed = True
        return peer, [*effects, Answer(sender, self._welcome(hello, sender, now))]

    def _disown(self, endpoint: str) -> None:
        """Stop taking a peer's endpoint for ours: a clone's Hello may have passed for our own."""
        if endpoint != self._members.endpoint:
            self.own.discard(endpoint)

    def _met_ourselves(self, hello: Hello, now: float) -> list[Effect]:
        """Process a Hello with our own replica id: the endpoint it was sent to leads to this node.

        If this agent did not send it, the sender runs on a copy of this host.
        """
        members = self._members
        asked = self.answered(hello.number) if hello.endpoint == members.endpoint else None
        if asked is not None:
            if asked.target not in members.targets():  # a clone uses the same numbers as we do
                self.own.add(asked.target)
            return members.disconnect(asked.target)
        # It may be a late one of ours. Then the refusal returns to us, and answers no question.
        text = _copied(members.id, members.endpoint, 0.0)
        refusal = Refusal(hello.number, RefusalKind.COPY, members.cluster, text)
        certain = hello.endpoint != members.endpoint or hello.number > self._number
        note = self._note(hello, members.id, refusal, now) if certain else []
        return [Answer(members.id, refusal), *note]

    def _note(self, hello: Hello, sender: ReplicaId, refusal: Refusal, now: float) -> list[Effect]:
        """Report a refused peer, at most once a minute, besides a first Hello that is stray."""
        is_stray = refusal.kind is RefusalKind.CLUSTER and self._is_stray(sender, now)
        if now - self._noted.get(hello.endpoint, NEVER) < NOTE_INTERVAL:
            return []
        if len(self._noted) >= NOTES_MAX:
            self._noted.clear()
        if not is_stray:
            self._noted[hello.endpoint] = now
        kind, at, text = refusal.kind, hello.endpoint, refusal.text
        return [HelloRefused(kind, at, sender, hello.cluster, text, by_us=True, is_stray=is_stray)]

    def _is_stray(self, sender: ReplicaId, now: float) -> bool:
        """Record a Hello from another cluster; return whether its sender sent none lately."""
        if len(self._strays) >= NOTES_MAX:
            self._strays.clear()
        before, self._strays[sender] = self._strays.get(sender, NEVER), now
        return now - before >= NOTE_INTERVAL

    def _met(self, peer: Peer, endpoint: str, now: float) -> list[Effect]:
        """Process a repeated Hello. It may be late, so it is no evidence that its sender runs."""
        effects = self._members.move(peer, endpoint)
        if peer.state is NodeState.DOWN:
            effects += self.back(peer.endpoint, now)
        return effects

    def _welcome(self, hello: Hello, sender: ReplicaId, now: float) -> Welcome:
        members = self._members
        members.count_own()
        reports = member_reports(members, sender, now) if self._lists(hello, sender, now) else ()
        self._lists_sent.spend(len(reports), now)
        reports += later_incarnation(members, sender, hello.endpoint)
        reports += former_incarnation(members, sender)
        clock = members.own.clock
        return Welcome(hello.number, members.cluster, members.endpoint, WIRE, (), clock, reports)

    def _lists(self, hello: Hello, sender: ReplicaId, now: float) -> bool:
        """Return whether a Welcome lists the members. Anti-entropy finds what is left out."""
        if hello.set_digest == self._members.digests.set:
            return False
        if not hello.set_digest or sender.incarnation < self._members.latest(sender.node):
            return True  # a newcomer; or it must learn of the higher incarnation
        return NO_MEMBERS not in hello.features and self._lists_sent.allows(now)

    def _refusal(self, hello: Hello, sender: ReplicaId, now: float) -> Refusal | None:
        members, number = self._members, hello.number
        if hello.cluster != members.cluster:
            return Refusal(
                number,
                RefusalKind.CLUSTER,
                members.cluster,
                f"{members.id.node} at {members.endpoint} belongs to cluster {members.cluster!r}, "
                f"{sender.node} at {hello.endpoint} to cluster {hello.cluster!r}",
            )
        if hello.wire[0] > WIRE[1] or hello.wire[1] < WIRE[0]:
            text = (
                f"{members.id.node} speaks wire versions {WIRE[0]} to {WIRE[1]}, "
                f"{sender.node} {hello.wire[0]} to {hello.wire[1]}"
            )
            return Refusal(number, RefusalKind.WIRE, members.cluster, text)
        bearer = members.peers.get(sender.node)
        taken_elsewhere = bearer is not None and members.is_name_taken(sender, hello.endpoint, now)
        if bearer is not None and taken_elsewhere and bearer.replica == sender:
            text = _copied(sender, bearer.endpoint, now - bearer.sign)
            return Refusal(number, RefusalKind.COPY, members.cluster, text)
        taken = self._taken(hello, sender, now)
        return Refusal(number, RefusalKind.NAME, members.cluster, taken) if taken else None

    def _taken(self, hello: Hello, sender: ReplicaId, now: float) -> str | None:
        """Return a reason for refusal if another node has this name, or one with the same hash."""
        members = self._members
        if sender.node == members.id.node:
            return name_in_use(sender.node, members.endpoint, 0.0)
        bearer = members.by_hash.get(name_hash(sender.node))
        if bearer is not None and bearer != sender.node:
            return f"node names {sender.node} and {bearer} have the same hash: rename one of them"
        if not members.is_name_taken(sender, hello.endpoint, now):
            return None
        peer = members.peers[sender.node]
        return name_in_use(sender.node, peer.endpoint, now - peer.sign)

    # ---- processing answers

    def welcome(
        self, welcome: Welcome, sender: ReplicaId, asked: PendingQuestion, now: float
    ) -> tuple[Peer | None, list[Effect]]:
        """Process the answer to `asked`; the returned peer is None if it is not accepted."""
        members = self._members
        if welcome.cluster != members.cluster or sender.node == members.id.node:
            members.counters["welcome-unasked"] += 1
            return None, []
        peer, elsewhere = members.peers.get(sender.node), asked.target != welcome.endpoint
        effects: list[Effect] = []
        is_new = peer is None or peer.replica != sender
        # Of a known peer, only an answer from the advertised endpoint shows that it is reached.
        if is_new or not elsewhere:
            # Our Hello may have waited for a new incarnation to start, which is no silence of it.
            age = 0.0 if is_new else now - asked.at
            peer, effects = members.learn(sender, welcome.endpoint, age, now, direct=True)
        if elsewhere:
            # Another address of a known peer, for which one connection is enough, or the former
            # address of another node: reports of that one are no reason to send a Hello sooner.
            effects += members.disconnect(asked.target)
            self._said[asked.target] = asked._replace(number=0)
        if peer is None:
            return None, effects
        if asked.at > peer.since:
            peer.farewell = False  # it answered later, so it did not stop
        if peer.state is NodeState.DOWN and not elsewhere:
            if now - peer.sign <= members.timing.suspect_after:
                effects += members.show(peer, "it answered", now)
            else:  # it would be down again at once, so stay connected and wait for a heartbeat
                peer.kept = True
        peer.welcomed = True
        self.welcomed = True
        self._invited.discard(asked.target)
        effects.append(Greeted(asked.target, sender, self._known_of_us(welcome)))
        return peer, effects + self._pump(now)

    def _known_of_us(self, welcome: Welcome) -> tuple[int, int]:
        """Return the position that a Welcome reports of another incarnation of this node."""
        own = self._members.id
        ours = (it for it in welcome.members if it.replica.node == own.node and it.replica != own)
        return max(((it.replica.incarnation, it.clock) for it in ours), default=(0, 0))

    def refusal(self, refusal: Refusal, sender: ReplicaId, now: float) -> list[Effect]:
        """Report that our Hello was refused, and disconnect from a node that is no member."""
        asked = self.answered(refusal.number)
        if asked is None:
            self._members.counters["refusal-unasked"] += 1
            return []
        endpoint = asked.target
        invited = endpoint in self._invited
        self._invited.discard(endpoint)
        kind, text = refusal.kind, refusal.text
        effects: list[Effect] = [
            HelloRefused(kind, endpoint, sender, refusal.cluster, text, by_us=False)
        ]
        if self._members.peer_at(endpoint) is None:
            effects.append(Disconnect(endpoint))
        else:
            self._said[endpoint] = asked._replace(number=0)  # the next Hello waits for the timeout
        if sender.node == self._members.id.node and kind in (RefusalKind.NAME, RefusalKind.COPY):
            if endpoint == self._members.endpoint:
                return [*effects, NameConflict(same_address(sender.node))]
            if self._clone_stays.get(sender):
                return [*effects, NameConflict(text)]
            self._said[endpoint] = asked._replace(number=0)  # or both would greet without a pause
        if kind is RefusalKind.COPY:  # another incarnation is refused for its name, if that is true
            effects.append(IncarnationTooLow(self._members.id.incarnation))
        elif kind is RefusalKind.NAME and not invited and self._name_refused is None:
            self._name_refused = sender, text, now
        return effects + self._pump(now) + self._give_up(now)

    def _give_up(self, now: float) -> list[Effect]:
        """End this agent if a peer refused its name and no other one accepts it.

        A single peer may lie, so pending Hellos get the time to be answered.
        """
        if self._name_refused is None:
            return []
        refuser, text, since = self._name_refused
        if self._clone_stays.get(refuser) is False:
            self._name_refused = None
            return []
        if any(peer.state in PRESENT for peer in self._members.peers.values()):
            if self.welcomed:
                self._name_refused = None
            # Else they have only greeted us, as one of their seeds, and are greeted back.
            waits = now - since < NAME_REFUSED_SECONDS
            return [] if self.welcomed or waits else [NameConflict(text)]
        pending = bool(self._queue) or any(asked.number for asked in self._said.values())
        return [] if pending and now - since < GREETING_TIMEOUT else [NameConflict(text)]

    def greets(self, endpoint: str) -> bool:
        """Return whether a Hello to this endpoint is pending."""
        return endpoint in self._said

    def sent_to(self, number: int) -> str | None:
        """Return the endpoint of our unanswered Hello with this number."""
        pending = (*self._said.values(), *self._repeated.values())
        return next((asked.target for asked in pending if asked.number == number), None)

    def answered(self, number: int) -> PendingQuestion | None:
        """Return our Hello with this number, and remove it; None if it was answered before.

        On a busy host an answer may come after the timeout. If it did not count, no further one
        would either, and the repeated Hellos would make the host still busier.
        """
        asked = self._repeated.pop(number, None)
        for endpoint, latest in self._said.items():
            if latest.number == number:
                asked = self._said.pop(endpoint)
                break
        if asked is not None:
            self._unanswered.pop(asked.target, None)
        return asked


def _copied(replica: ReplicaId, endpoint: str, age: float) -> str:
    """Return the reason for refusing an agent on a copied host."""
    return (
        f"{replica} is already running at {endpoint}, last seen {age:.1f} s ago: this host is a "
        "copy of that one, including its running agent; give it a node name of its own"
    )
