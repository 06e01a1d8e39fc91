"""The failure detector: the evidence that peers are alive, and the state that follows from it.

A *sign* that a node is alive is a heartbeat of its incarnation with a higher number than all known
ones. It arrives here, or a peer reports it in the answer to a question, with its age at the time of
the question; so a repeated report cannot make a dead node look alive. A node that answers a
question itself was alive when the question was sent; this counts for the asker only. So does the
latest heartbeat of an alive node, if it arrives here after a report of it.

*Silence* is the time since the last sign. It is measured on a *witnessed* clock, which leaves out
the time in which this agent did not run or was behind (`local_health.py`). After a pause longer
than a heartbeat, reports from before it are void, and the silence of a present peer restarts at
zero if the peer gave a sign since the previous pause. (Compare indirect probes in SWIM: Das, Gupta,
Motivala, DSN 2002.)

A silence is *explained* while the peer's host answers dials: its agent is gone or slow. Nothing is
urgent then, so all such peers together get few dials and probes.

    alive       silent for less than suspect_after
    suspect     silent for longer. Entries stay visible with this state, and watchers get no event.
                For much longer, if most other nodes are silent as well (`isolation.py`); and for
                restart_grace, if its port answers: it may be overloaded, or have restarted
    restarting  the agent is gone or hangs, but its host is up: after the last sign its port refused
                a connection, or accepted one and sent nothing; or the agent announced a restart.
                No event either
    down        silent for down_after; or restarting for restart_grace; or its port refused, and
                then nothing answered for down_after: the host is gone as well
"""

import heapq
from collections.abc import Iterable, Iterator, Mapping
from itertools import cycle, islice
from math import inf
from operator import attrgetter

from discoagent.core.digest import mix
from discoagent.core.effects import Dial, DialOutcome, Effect, NodeState, Probed, Redial, Rest, Send
from discoagent.core.entry import CauseWord, ReplicaId
from discoagent.core.evidence import Explanation
from discoagent.core.isolation import IsolationGuard
from discoagent.core.limits import PROBED_MAX, WITNESSES
from discoagent.core.member_reports import member_report
from discoagent.core.membership import Membership
from discoagent.core.messages import Heartbeat, MemberReport, Probe, ProbeReply
from discoagent.core.peer import NEVER, PRESENT, IndirectReport, Peer, PendingQuestion
from discoagent.core.timing import CONNECT_TIMEOUT, LONG_CONNECT_TIMEOUT, TICK

PROBE_INTERVAL = 0.5
TURNS_MAX = 2  # rounds of probes within which each silent peer is probed itself
DIAL_INTERVAL = 0.5
DIALS_PER_SECOND = 32  # to silent peers; if there are many, each is dialled less often, at least:
DIAL_INTERVAL_MAX = 2.0
ACCEPTED_DIAL_INTERVAL = 2.0  # longer, for each is work for a slow process, or fills its backlog
EXPLAINED_DIALS_PER_SECOND = 1  # to all peers whose silence is explained
EXPLAINED_PROBE_INTERVAL_MAX = 6.0  # between two rounds of probes about them, at the same pace
SLOW_SECONDS = 10.0  # for which a peer counts as slow although it gives signs again
DIAL_TIMEOUT = 2.5  # the shell reports the outcome of a dial within this time
REDIAL_INTERVAL = 2.5
REDIALS_DOUBLED_MAX = 4  # to 40 s
DOWN_DIALS_PER_SECOND = 16  # to all nodes that are down
DOWN_DIAL_INTERVAL = 0.75  # to each of them
REFUSED_DIALLERS = 8  # about so many nodes make each of those dials while the port refuses
QUESTION_LIFE = 5.0
ENDPOINT_PROBES_MAX = 1_024  # probes of operators that wait for an answer
INDIRECT_REPORTS_MAX = 8
OVERDUE = 0.001  # seconds by which a tick comes after the limit that it is for
_HEARD = attrgetter("heard")
HOST_GONE = "its port refused, then nothing answered: its host is gone"


class FailureDetector:
    """Determines the states of peers from their silence and further evidence."""

    def __init__(self, members: Membership) -> None:
        self._members = members
        self.guard = IsolationGuard(members)
        self._questions: dict[int, PendingQuestion] = {}
        self._endpoint_probes: dict[int, None] = {}  # pending probes of operators, oldest first
        self._number = 0
        self._next_probe = self._next_explained_probe = NEVER
        self._turns = 0
        self._next_down_dial = NEVER
        self._draws = 0
        self._unheard = 0  # silent peers at the last tick
        self._explained = 0  # those of them whose silence is explained
        self.calm = False  # no peer was in doubt at the last tick
        self.due = inf  # when a silence will next be long enough for a probe or a verdict
        self._dial_interval = DIAL_INTERVAL
        self._void_before = NEVER  # the end of our last pause
        self._woke = NEVER  # the same time on the shell's clock

    # ---- evidence

    def paused(self, now: float) -> None:
        """Restart the silence of each peer that gave a sign since our previous pause.

        If all peers restarted, an agent that pauses every few seconds would never detect a dead
        host. If peers that are down restarted, an old report could bring them back. A peer whose
        port refused after its last sign is silent for that reason, not because of our pause.
        """
        woke, self._woke = self._woke, self._members.real
        self._void_before = now
        for peer in self._members.peers.values():
            peer.dialling = NEVER
            signed = max(peer.seen, peer.spoke) >= woke
            if peer.state in PRESENT and signed and peer.refused <= peer.sign:
                peer.heard = max(peer.heard, now)

    def beat(self, peer: Peer, heartbeat: Heartbeat, now: float) -> list[Effect] | None:
        """Process a heartbeat of the peer's incarnation; return None if it is not a new sign."""
        if heartbeat.beat > peer.arrived:  # the link works, even if a report was quicker
            peer.arrived, peer.arrival, peer.redials = heartbeat.beat, now, 0
            if heartbeat.beat == peer.beat and peer.state is NodeState.ALIVE:
                peer.heard = now  # that report is dated by its question, which may be seconds old
        if heartbeat.beat <= peer.beat or peer.state is NodeState.LEFT:
            return None
        peer.beat = heartbeat.beat
        if peer.farewell:
            return None  # it announced that it stops: this heartbeat is late
        peer.heard = now
        self._members.met(peer)
        peer.spoke = self._members.real
        waited = now - self._void_before < TICK / 2  # it may have arrived early in our pause
        peer.seen = max(peer.seen, self._members.paused_at) if waited else peer.spoke
        return self._signed(peer, "its heartbeat arrived", now)

    def reported(
        self, peer: Peer, report: MemberReport, asked: PendingQuestion, reported_by: str, now: float
    ) -> list[Effect]:
        """Process a report on this peer's incarnation, which answers our question `asked`."""
        age = report.age_ms / 1000
        peer.indirect_reports.pop(reported_by, None)
        peer.indirect_reports[reported_by] = IndirectReport(
            asked.at, report.beat, age, report.refused_ms
        )
        while len(peer.indirect_reports) > INDIRECT_REPORTS_MAX:
            del peer.indirect_reports[next(iter(peer.indirect_reports))]
        if asked.at < self._void_before:
            return []
        if report.refused_ms >= 0:
            _refused(peer, asked.at - report.refused_ms / 1000, mute=False, by=reported_by)
        if report.beat > peer.beat and not peer.farewell and peer.state is not NodeState.LEFT:
            peer.beat = report.beat
            peer.reported = max(peer.reported, asked.at - age)
            peer.seen = max(peer.seen, asked.real - age)
            peer.reported_by, peer.reported_at = reported_by, asked.real - age
            return self._signed(
                peer, f"{reported_by} received its heartbeat {age:.1f} s before", now
            )
        silent = self._void_before < peer.heard <= peer.arrival < now - self._patience
        if silent and report.beat == peer.arrived:
            # The heartbeat waited here for a tick, and the witness may have read it sooner.
            # The bound is all that a false report can take from the peer's time.
            most = min(TICK, self._members.timing.heartbeat_interval / 4)
            peer.heard = min(peer.heard, max(now - age, peer.arrival - most))
        return self._judge(peer, now) if peer.state in PRESENT else []

    def _signed(self, peer: Peer, evidence: str, now: float) -> list[Effect]:
        if peer.state is NodeState.ALIVE:
            return []
        if peer.state is NodeState.DOWN:
            if now - peer.sign > self._members.timing.suspect_after:
                return []
            return self._members.show(peer, evidence, now)
        return self._judge(peer, now)

    def farewell(self, peer: Peer, now: float) -> list[Effect]:
        """Process a peer's announcement that it restarts: its entries stay visible for a while."""
        if peer.state not in PRESENT:
            return []
        peer.farewell = True
        peer.spoke = self._members.real
        if self._members.timing.restart_grace == 0:
            return self._down(peer, "it announced a stop, and restart_grace is 0", now)
        return self._members.set_state(peer, NodeState.RESTARTING, "it announced a restart", now)

    # ---- connections

    def link_up(self, endpoint: str, now: float) -> list[Effect]:
        """Probe a known peer over its new connection.

        The peer learns only from a message which of our connections is the current one, and can
        then close the former. Without changes to push, there would be no message.
        """
        peer = self._members.peer_at(endpoint)
        if peer is None or peer.state not in PRESENT or not peer.welcomed:
            return []  # a Hello is pending
        return [self.ask_itself(peer, now)]

    def link_down(self, endpoint: str, now: float) -> list[Effect]:
        """Dial a peer immediately after its connection ended, to find out why.

        After a farewell no process listens, so the link need not wait for the refusal.
        """
        peer = self._members.peer_at(endpoint)
        if peer is None or peer.state not in PRESENT:
            return []
        dial = self._dial(peer, LONG_CONNECT_TIMEOUT, now)  # a far host needs longer to refuse
        return [Rest(endpoint), *dial] if peer.farewell else dial

    def dialled(self, endpoint: str, outcome: DialOutcome, now: float) -> tuple[bool, list[Effect]]:
        """Process the outcome of a dial; return true if a peer that is down accepts connections."""
        peer = self._members.peer_at(endpoint)
        if peer is None:
            return False, []
        began, peer.dialling = peer.dialling, NEVER
        peer.port, peer.ported = outcome, self._members.real
        if peer.state not in PRESENT:
            if peer.kept and not peer.accepts:
                peer.kept = False
                return False, self._members.disconnect(endpoint)
            return outcome is DialOutcome.OPEN and peer.state is NodeState.DOWN, []
        if outcome is not DialOutcome.SILENT:
            peer.unreachable = NEVER
        elif peer.unreachable == NEVER:
            peer.unreachable = min(now - CONNECT_TIMEOUT, now if began == NEVER else began)
        if peer.accepts and peer.dialled > peer.sign and self._members.timing.restart_grace:
            peer.accepted = peer.dialled
        # The time of a refusal is unknown if the dial took too long, or if we paused meanwhile. And
        # a node that is known only by reports may never have run there.
        if outcome in (DialOutcome.SILENT, DialOutcome.OPEN) or began == NEVER or not peer.met:
            return False, []
        _refused(peer, began, mute=outcome is DialOutcome.MUTE, by="")
        return False, self._judge(peer, now)

    def _dial(self, peer: Peer, timeout: float, now: float) -> list[Effect]:
        if now - peer.dialling < DIAL_TIMEOUT:
            return []
        if peer.dialled < peer.sign:  # failures in a former silence prove nothing now
            peer.unreachable = NEVER
        peer.dialling = peer.dialled = now
        return [Dial(peer.endpoint, timeout)]

    # ---- time

    def tick(self, now: float) -> list[Effect]:
        """Update the states of all peers, probe and dial silent ones, dial some that are down."""
        effects: list[Effect] = []
        silent: list[Peer] = []
        patience = self._patience
        heard_since = now - patience
        self._dial_interval = min(
            max(DIAL_INTERVAL, self._unheard / DIALS_PER_SECOND), DIAL_INTERVAL_MAX
        )
        self.guard.count_silent(now)
        alive = NodeState.ALIVE
        doubtful = [  # all except those with a recent heartbeat and no other evidence
            peer
            for peer in self._members.peers.values()
            if peer.heard <= heard_since
            or peer.state is not alive
            or peer.farewell
            or peer.refused > peer.heard
        ]
        for peer in doubtful:
            if peer.state in PRESENT:
                effects += self._judge(peer, now)
                silence = peer.state in PRESENT and now - peer.heard > patience
                if silence:
                    silent.append(peer)
                if silence or peer.state is NodeState.RESTARTING:  # its host may fail as well
                    effects += self._test_connection(peer, now)
            elif self._forgettable(peer, now):
                effects += self._forget(peer, now)
        self._unheard, self._explained = len(silent), sum(map(_is_explained, silent))
        self._plan(doubtful, now)
        return effects + self._probe(silent, now) + self._dial_down(now)

    def _plan(self, doubtful: list[Peer], now: float) -> None:
        """Set `calm` and `due`.

        Calm ticks read a heartbeat later, so its silence begins later. Probes and verdicts make up
        for that: they do not wait for a regular tick.
        """
        self.calm = all(map(_allows_calm, doubtful))
        limit = self._patience if self.calm else self._members.timing.down_after
        heard = set(map(_HEARD, self._members.peers.values() if self.calm else doubtful))
        heard.discard(self._void_before)  # a silence that our pause restarted did not begin late
        self.due = min((it for it in heard if it + limit >= now), default=inf) + limit + OVERDUE

    @property
    def _patience(self) -> float:
        """The silence in seconds after which a peer is dialled and other peers are asked."""
        return 1.5 * self._members.timing.heartbeat_interval

    def _forget(self, peer: Peer, now: float) -> list[Effect]:
        cause = self._members.cause(CauseWord.NODE_FORGOTTEN)
        return self._members.forget(peer, f"it was {peer.state} for forget_after", cause, now)

    def _forgettable(self, peer: Peer, now: float) -> bool:
        """Return whether a peer was gone for `forget_after`. False while we may be cut off."""
        long_ago = now - peer.since > self._members.timing.forget_after
        return long_ago and not self.guard.isolated

    def _test_connection(self, peer: Peer, now: float) -> list[Effect]:
        """Dial a silent peer; replace its connections if its heartbeats reach other nodes."""
        effects: list[Effect] = []
        answers = now - peer.answered <= self._patience  # then its port is open
        if not answers and now - peer.dialled >= self._dial_pause(peer):
            # The host of a restarting peer has `down_after` from its last answer, so there is time.
            is_long = peer.state is NodeState.RESTARTING
            effects += self._dial(peer, LONG_CONNECT_TIMEOUT if is_long else CONNECT_TIMEOUT, now)
            if effects and _is_slow(peer):  # see `Dial`
                effects.insert(0, self.ask_itself(peer, now))
        came = max(peer.heard, peer.arrival)
        deaf = peer.state is NodeState.ALIVE and now - came > REDIAL_INTERVAL
        # Less and less often: a blocked port stays blocked, and a redial loses queued messages.
        pause = REDIAL_INTERVAL * 2**peer.redials
        if deaf and now - peer.redialled >= pause:
            peer.redialled = now
            peer.redials = min(peer.redials + 1, REDIALS_DOUBLED_MAX)
            effects.append(Redial(peer.endpoint))
        return effects

    def _dial_pause(self, peer: Peer) -> float:
        """Return the seconds between two dials of a silent peer."""
        if not _is_explained(peer):
            return self._dial_interval
        least = ACCEPTED_DIAL_INTERVAL if peer.accepts else DIAL_INTERVAL
        return max(least, self._explained / EXPLAINED_DIALS_PER_SECOND)

    def _host_gone_at(self, peer: Peer) -> float:
        """Return when a host that has answered dials counts as failed; never before a dial fails.

        The first failure may come long after the last answer, so it alone proves little.
        """
        if peer.unreachable == NEVER or peer.dialled < peer.sign:
            return inf
        return self._members.timing.down_after + max(
            peer.host_seen, peer.unreachable - CONNECT_TIMEOUT
        )

    def _silence_ends(self, peer: Peer) -> float:
        """Return when a peer is down that neither gives a sign nor refuses a connection."""
        timing = self._members.timing
        end = peer.sign + timing.down_after
        if not _is_slow(peer):
            return end
        grace = peer.sign + timing.heartbeat_interval + timing.restart_grace
        return max(end, min(grace, self._host_gone_at(peer)))

    def _judge(self, peer: Peer, now: float) -> list[Effect]:
        timing = self._members.timing
        if peer.farewell:
            return self._judge_departing(peer, now)
        silence = now - peer.sign
        grace = timing.restart_grace
        gone = peer.refused > peer.sign and not (peer.mute and grace == 0)
        if gone:
            return self._judge_gone(peer, silence, now)
        if silence > timing.down_after:
            if now <= self._silence_ends(peer):
                evidence = f"silent for {silence:.1f} s, but its port answers: it may be overloaded"
                return self._members.set_state(peer, NodeState.SUSPECT, evidence, now)
            return self._down(
                peer, f"silent for {silence:.1f} s, here and at all peers that were asked", now
            )
        state = NodeState.SUSPECT if silence > timing.suspect_after else NodeState.ALIVE
        evidence = (
            f"silent for {silence:.1f} s" if state is NodeState.SUSPECT else "no longer silent"
        )
        return self._members.set_state(peer, state, evidence, now)

    def _judge_departing(self, peer: Peer, now: float) -> list[Effect]:
        timing = self._members.timing
        if now - peer.since > timing.restart_grace:
            return self._down(peer, "it announced a restart, and did not return", now)
        if peer.refused > peer.sign and now > self._host_gone_at(peer):
            return self._down(peer, HOST_GONE, now)
        return []

    def _judge_gone(self, peer: Peer, silence: float, now: float) -> list[Effect]:
        timing = self._members.timing
        how = "accepts connections and sends nothing" if peer.mute else "refuses connections"
        late = silence - timing.heartbeat_interval if peer.mute else min(silence, now - peer.gone)
        if late > timing.restart_grace:
            return self._down(peer, f"its port {how}, silent for {silence:.1f} s", now)
        if now > self._host_gone_at(peer):
            return self._down(peer, HOST_GONE, now)
        return self._members.set_state(peer, NodeState.RESTARTING, f"its port {how}", now)

    def _down(self, peer: Peer, evidence: str, now: float) -> list[Effect]:
        """Set a peer to DOWN, unless most other nodes are silent as well."""
        if self.guard.holds(peer, now):
            restarting = peer.state is NodeState.RESTARTING
            state = NodeState.RESTARTING if restarting else NodeState.SUSPECT
            doubt = f"{evidence}; most other nodes are silent too: this one may be cut off"
            return self._members.set_state(peer, state, doubt, now)
        cause = self._members.cause(CauseWord.NODE_DOWN)
        return self._members.hide(peer, NodeState.DOWN, cause, evidence, now)

    # ---- probes

    def _probe(self, silent: list[Peer], now: float) -> list[Effect]:
        if not silent or now < self._next_probe:
            return []
        self._next_probe = now + PROBE_INTERVAL
        self._turns += 1
        for number, question in list(self._questions.items()):
            if now - question.at > QUESTION_LIFE:
                del self._questions[number]
        asked_about = [peer for peer in silent if not _is_explained(peer)]
        if now >= self._next_explained_probe:
            pause = min(self._explained / EXPLAINED_DIALS_PER_SECOND, EXPLAINED_PROBE_INTERVAL_MAX)
            self._next_explained_probe = now + pause
            asked_about = silent
        effects = self._ask_witnesses(asked_about, silent, now) if asked_about else []
        mute = [
            peer
            for peer in silent
            if now - peer.reported > self._patience  # otherwise its heartbeats reach another node
            and not (peer.farewell or peer.refused > peer.sign)
        ]
        number = max(WITNESSES, -(-len(mute) // TURNS_MAX))
        mute = [peer for peer in mute if _worth_asking(peer) or not _is_explained(peer)]
        return effects + [self._ask(peer, (), now) for peer in self._in_turn(mute, number)]

    def _ask_witnesses(self, about: list[Peer], silent: list[Peer], now: float) -> list[Effect]:
        """Ask other peers about some of the silent ones."""
        effects: list[Effect] = []
        parts = range(0, len(about), PROBED_MAX)
        number = -(-WITNESSES // len(parts))
        able = self._possible_witnesses(silent)
        turn = cycle(self._in_turn(list(able.values()), 2 * number * len(parts)))
        for first in parts:
            part = about[first : first + PROBED_MAX]
            names = tuple(peer.replica.node for peer in part)
            chosen = self._witnesses(part, able, turn, number)
            effects += [self._ask(witness, names, now) for witness in chosen]
        return effects

    def _possible_witnesses(self, silent: list[Peer]) -> dict[str, Peer]:
        """Return the peers with recent heartbeats, by name: the possible witnesses."""
        unheard = {peer.replica.node for peer in silent}
        return {
            name: peer
            for name, peer in self._members.peers.items()
            if peer.state is NodeState.ALIVE and name not in unheard
        }

    def _witnesses(
        self, silent: list[Peer], able: dict[str, Peer], turn: Iterator[Peer], number: int
    ) -> list[Peer]:
        """Choose the peers to ask about these silent ones.

        About half of them are the last that reported a sign of one, the longest silence first:
        perhaps few nodes receive its heartbeats. The rest are asked in turn, because a witness may
        lose its connection as well.
        """
        longest = sorted(silent, key=attrgetter("sign"))
        reporters = dict.fromkeys(it.reported_by for it in longest if it.reported_by in able)
        chosen = {name: able[name] for name in islice(reporters, (number + self._turns % 2) // 2)}
        for peer in islice(turn, 2 * number):
            if len(chosen) < number:
                chosen[peer.replica.node] = peer
        return list(chosen.values())

    def _in_turn(self, peers: list[Peer], number: int) -> list[Peer]:
        """Choose the peers whose last probe is the oldest; among equals, in a mixed order.

        The order differs from node to node and is independent of names: hosts of one rack have
        similar names and are often cut off together.
        """
        mine = mix(self._members.me.hash)
        return heapq.nsmallest(
            number, peers, key=lambda peer: (peer.questioned, mix(peer.node.hash ^ mine))
        )

    def _ask(self, witness: Peer, names: tuple[str, ...], now: float) -> Effect:
        self._number += 1
        asked = PendingQuestion(self._number, now, self._members.real, witness.replica.node, names)
        self._questions[self._number] = asked
        witness.questioned = now
        return Send((witness.endpoint,), Probe(self._number, names))

    def ask_itself(self, peer: Peer, now: float) -> Effect:
        """Send a peer an empty probe: its answer proves that it is running now."""
        return self._ask(peer, (), now)

    def asked(self, names: Iterable[str], now: float) -> tuple[MemberReport, ...]:
        """Return our reports on the nodes that a peer asks about."""
        known = (member_report(self._members, name, now) for name in names)
        return tuple(report for report in known if report is not None)

    def answered(self, number: int, witness: ReplicaId) -> PendingQuestion | None:
        """Return the probe that this answers, and remove it; None if there is none.

        The answer is also evidence that the witness itself is alive.
        """
        question = self._questions.pop(number, None)
        if question is None or question.target != witness.node:
            self._members.counters["probe-unasked"] += 1
            return None
        peer = self._members.peers.get(witness.node)
        if peer is None or peer.replica != witness or peer.farewell:
            return question
        if peer.state in PRESENT and question.at >= self._void_before:
            peer.answered = max(peer.answered, question.at)
            peer.seen = max(peer.seen, question.real)
        return question

    def probe_endpoint(self, endpoint: str) -> tuple[int, list[Effect]]:
        """Ask the node at an endpoint, for an operator, how it sees this node."""
        self._number += 1
        self._endpoint_probes[self._number] = None
        if len(self._endpoint_probes) > ENDPOINT_PROBES_MAX:
            del self._endpoint_probes[next(iter(self._endpoint_probes))]
        return self._number, [Send((endpoint,), Probe(self._number, (self._members.id.node,)))]

    def endpoint_probed(
        self, reply: ProbeReply, sender: ReplicaId, extensions: Mapping[int, bytes]
    ) -> Probed | None:
        """Return the outcome if this answers an operator's probe, else None."""
        if reply.number not in self._endpoint_probes:
            return None
        del self._endpoint_probes[reply.number]
        own = self._members.id
        ages = [member.age_ms / 1000 for member in reply.members if member.replica == own]
        return Probed(reply.number, sender.node, ages[0] if ages else None, extensions)

    # ---- nodes that are down

    def _dial_down(self, now: float) -> list[Effect]:
        """Dial nodes that are down, the longest waiting first. They are dialled until forgotten.

        A dial may take longer than the interval: the time of its outcome does not matter here.
        """
        self._next_down_dial = max(self._next_down_dial, now - 2 * TICK)
        if not self._members.down:
            return []
        taken = set(self._members.targets())  # a renamed host: the node that is down is not there
        down = (peer for peer in self._members.down.values() if peer.endpoint not in taken)
        effects: list[Effect] = []
        for peer in heapq.nsmallest(DOWN_DIALS_PER_SECOND, down, key=attrgetter("dialled")):
            interval = ACCEPTED_DIAL_INTERVAL if peer.accepts else DOWN_DIAL_INTERVAL
            if self._next_down_dial <= now and now - peer.dialled >= interval:
                peer.dialled = now
                # The order decides among those of one tick; else the same would always wait.
                self._members.down[peer.replica.node] = self._members.down.pop(peer.replica.node)
                # A silent host gets every dial, or a split would heal later.
                if peer.port is not DialOutcome.REFUSED or self._is_drawn(len(taken) + 1):
                    self._next_down_dial += 1 / DOWN_DIALS_PER_SECOND
                    effects.append(Dial(peer.endpoint, LONG_CONNECT_TIMEOUT))
        return effects

    def _is_drawn(self, present: int) -> bool:
        """Return true on about `REFUSED_DIALLERS` of the present nodes, on others each time."""
        self._draws += 1
        return mix(self._members.me.hash ^ mix(self._draws)) % present < REFUSED_DIALLERS

    # ---- explanations

    def explain(self, node: str, now: float) -> Explanation | None:
        """Return the evidence for the state of another node; None if it was never known here."""
        members = self._members
        peer, changes = members.peers.get(node), members.history.of(node)
        if peer is None:
            last = changes[-1] if changes else None
            return Explanation(last.after, last.reason, None, None, changes) if last else None
        known = members.evidence_on(peer, now)
        due = None if peer.state is NodeState.ALIVE else max(0.0, self._due(peer, now) - now)
        return Explanation(peer.state, peer.evidence, known, due, changes)

    def _due(self, peer: Peer, now: float) -> float:
        """Return the time of a silent peer's next state, if no further message arrives.

        A port that refused is assumed to refuse further connections.
        """
        timing = self._members.timing
        if peer.state not in PRESENT:
            return peer.since + timing.forget_after
        gone = peer.refused > peer.sign
        if peer.farewell:
            end = peer.since + timing.restart_grace
        elif gone:
            refusing = max(peer.gone, peer.sign)
            began = peer.sign + timing.heartbeat_interval if peer.mute else refusing
            end = began + timing.restart_grace
        else:
            end = self._silence_ends(peer)
        if gone:
            end = min(end, self._host_gone_at(peer))
        return max(end, self.guard.bound(peer)) if self.guard.isolated else end


def _allows_calm(peer: Peer) -> bool:
    """Return whether a peer needs no short ticks. A silent host does, or splits heal later."""
    is_stopped = peer.state is NodeState.DOWN and peer.port is DialOutcome.REFUSED
    return is_stopped or peer.state is NodeState.LEFT


def _is_slow(peer: Peer) -> bool:
    """Return whether a peer's port has accepted a connection in this silence, or a recent one."""
    return peer.sign < peer.accepted + SLOW_SECONDS


def _is_explained(peer: Peer) -> bool:
    """Return whether the last dial shows why a peer is silent: its agent is gone or slow."""
    answered = peer.port not in (None, DialOutcome.SILENT)
    return answered and (peer.host_seen > peer.sign or _is_slow(peer))


def _worth_asking(peer: Peer) -> bool:
    """Return whether a slow peer is probed between its dials.

    Once, and again while it answers without a heartbeat: then it is not slow, but blocked.
    """
    return peer.questioned < peer.accepted or peer.heard < peer.questioned <= peer.answered


def _refused(peer: Peer, at: float, *, mute: bool, by: str) -> None:
    """Record that the peer's port refused or was mute at this time, and which node saw it."""
    if at <= peer.refused:
        return
    if peer.refused <= peer.sign:
        peer.gone = at
    peer.refused, peer.mute, peer.refuser = at, mute, by
