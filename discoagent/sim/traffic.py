"""A host with traffic rules: the real `RuleExchange`, a replacement for its shell, and checks."""

from copy import deepcopy
from dataclasses import replace
from functools import partial
from math import inf

from discoagent.core.effects import Effect, RulesReceived
from discoagent.core.entry import Cause, CauseWord, Entry, Kind
from discoagent.core.membership import member_entry
from discoagent.core.messages import Envelope, Hello, Welcome
from discoagent.core.rule_exchange import RuleExchange
from discoagent.core.traffic import Action, Rule, RuleMap, Selector
from discoagent.sim.host import Cluster, Host
from discoagent.sim.model import BodyReader, Snapshot

REPAIR_SECONDS = 2.0
STEP_SECONDS = 0.05  # for each instance, so that faults interrupt a change


class RuledHost(Host):
    """Its instances have their id as their only tag. A paused one is in maintenance."""

    def __init__(self, world: Cluster, name: str, node: str) -> None:
        super().__init__(world, name, node)
        self.rules = RuleMap()
        self._exchange: RuleExchange | None = None
        self._received: list[RulesReceived] = []
        self._is_spreading = False
        self._give_up_at = inf

    @property
    def exchange(self) -> RuleExchange:
        """That of the present incarnation."""
        assert self._exchange is not None
        return self._exchange

    @property
    def reader(self) -> BodyReader:
        """The `InstanceReader` of its agent, with its present rules."""
        return BodyReader(self.rules)

    def begin(
        self,
        incarnation: int,
        restored: list[Entry],
        *,
        settled: bool,
        stored: tuple[int, int] | None = None,
    ) -> None:
        """Start an incarnation. It has no rules unless its state is complete."""
        if stored is None and not settled:
            self.rules = RuleMap()
        self.features = (self.rules.feature,)
        super().begin(incarnation, list(map(self._ruled, restored)), settled=settled, stored=stored)
        assert self.replica is not None
        self._continue_with(RuleExchange(self.replica, self.rules))

    def snapshot(self) -> Snapshot:
        """Return the machine's memory, with the rules."""
        taken = super().snapshot()
        return replace(taken, exchange=deepcopy(self.exchange, {id(self.replica): taken.replica}))

    def roll_back(self, to: Snapshot) -> None:
        """Restore the machine's memory, with the rules."""
        assert to.exchange is not None
        self.rules = deepcopy(to.exchange.rules)
        super().roll_back(to)
        if self.replica is not None and self.world.profile.serving:
            self.replica.keep_instances(self.reader)
        present = {id(to.replica): self.replica, id(to.exchange.rules): self.rules}
        self._continue_with(deepcopy(to.exchange, present))

    def _continue_with(self, exchange: RuleExchange) -> None:
        self._exchange, self._is_spreading, self._give_up_at = exchange, False, inf
        self.later(0.0, self._repair)

    # ---- instances

    def is_paused(self, entry: Entry) -> bool:
        """Return whether this host's rules pause one of its entries."""
        return entry.kind is Kind.SERVICE and self.reader.is_paused(self.node, entry)

    def outdated(self) -> list[Entry]:
        """Return the instances of the chain that lack the effect of the rules."""
        assert self.replica is not None
        return [it for it in self.replica.own if it.kind is Kind.SERVICE and self._is_outdated(it)]

    def _is_outdated(self, entry: Entry) -> bool:
        return BodyReader().is_usable(entry) == self.is_paused(entry)

    def _ruled(self, entry: Entry) -> Entry:
        if not self._is_outdated(entry):
            return entry
        registration = self.services[entry.key]  # a clone has its own
        return self.world.model.update(registration, usable=not self.is_paused(entry))

    def put(self, entry: Entry, cause: Cause) -> None:
        """Register or update an entry, with the effect of the rules."""
        super().put(self._ruled(entry), cause)

    # ---- rules

    def change_rule(self, selector: Selector, *, ends: bool = False, for_ms: int = 0) -> None:
        """Set or end a pause, as an operator does."""
        wall_ms = self._wall_ms()
        version = self.rules.next_version(wall_ms)
        rule = Rule(Action.PAUSE, selector, version, ends, self.name, wall_ms, for_ms=for_ms)
        verb = "resumes" if ends else "pauses"
        self._apply(f"{verb} {selector}", self.exchange.change(rule, self.clock())[1])

    def _wall_ms(self) -> int:
        error = self.world.random.uniform(-1, 1) * self.world.profile.wrong_clocks
        return self.world.wall_us() // 1000 + round(error * 1000)

    def receive(self, envelope: Envelope) -> None:
        """Pass a message to the replica, unless it must wait for the rules."""
        if self.exchange.defers(envelope):
            return
        super().receive(envelope)
        if isinstance(envelope.message, Hello | Welcome) and envelope.sender:
            asking = self.exchange.on_handshake(envelope.message, envelope.sender, self.clock())
            self.done("", asking)
            self._follow_withholding()
        while self._received:
            it = self._received.pop()
            _, effects = self.exchange.on_rules(
                it.message, it.sender, self.clock(), self._wall_ms()
            )
            self._apply("", effects)

    def _run(self, effect: Effect) -> None:
        if isinstance(effect, RulesReceived):
            self._received.append(effect)
        else:
            super()._run(effect)

    def _repair(self) -> None:
        self.rules.expire(self.clock())
        self._apply("", self.exchange.repair(self.clock()))
        self.later(REPAIR_SECONDS, self._repair)

    def _apply(self, label: str, effects: list[Effect]) -> None:
        if self.replica is not None and self.world.profile.serving:
            effects = effects + self.replica.remove_paused(self.clock())
        self.done(label, effects)
        if not self._is_spreading:
            self._apply_next()

    def _apply_next(self) -> None:
        assert self.life is not None
        assert self.replica is not None
        cause = partial(self.world.model.cause, CauseWord.TRAFFIC)
        outdated = self.outdated()
        self._is_spreading = bool(outdated)
        if outdated:
            self.put(outdated[0], cause())
            self.later(STEP_SECONDS, self._apply_next)
            return
        if (record := self.exchange.on_applied()) is not None:
            self.life.put(member_entry(record))
            self._turn("acknowledges the rules", self.replica.update_record, record, cause())
        self._follow_withholding()

    def _follow_withholding(self) -> None:
        if self.clock() >= self._give_up_at:
            self.exchange.stop_withholding()
        deadline = min(self._give_up_at, self.clock() + self.timing.down_after)
        self._give_up_at = deadline if self.exchange.is_withholding else inf
        for envelope in self.exchange.take_deferred():
            self.receive(envelope)

    @property
    def is_busy(self) -> bool:
        """True if it will change the rules by itself."""
        return self.rules.next_end_at < inf

    @property
    def has_acknowledged(self) -> bool:
        """True if its member record shows its present rules."""
        record = self.replica.own.record if self.replica else None
        return record is not None and self.rules.feature in record.features


def disagreement(running: list[Host]) -> str | None:
    """Return why the rules of these hosts are not final yet; None if they are, or have none."""
    hosts = [it for it in running if isinstance(it, RuledHost)]
    if len({it.rules.feature for it in hosts}) > 1:
        return f"the rules differ: { {it.name: it.rules.feature for it in hosts} }"
    for host in hosts:
        if not host.has_acknowledged or host.is_busy:
            return f"{host.name} has not acknowledged its rules, or will change them"
    return None
