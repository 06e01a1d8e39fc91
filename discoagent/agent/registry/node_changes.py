"""Passes the health of this node on: to its member record, and to each of its instances."""

import asyncio
from collections import deque
from collections.abc import Callable, Collection, Mapping
from dataclasses import replace

import msgpack

from discoagent.agent.driver import Driver
from discoagent.agent.registry.entries import Entries
from discoagent.agent.registry.instances import Instances
from discoagent.agent.stored.node_health import NodeCheck, has_copy
from discoagent.core.entry import Cause, CauseWord, Key, Kind
from discoagent.core.traffic import Selector
from discoagent.model.concealment import concealed
from discoagent.model.instance import HEALTHY, Mode, body_of

SEARCHES_MAX = 8  # for tags in one step; with more rules, all of their services are visited
SLICE_SECONDS = 0.005  # for the changes of a whole node, before other work runs


class NodeChanges:
    """Changes the maintenance and the checks of this node."""

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        driver: Driver,
        entries: Entries,
        instances: Instances,
    ) -> None:
        self._loop = loop
        self._driver = driver
        self._entries = entries
        self._instances = instances
        self._stored = entries.stored_node
        self._behind: deque[Key] = deque()  # instances whose copy may be outdated
        self._cause = Cause(CauseWord.CHECK, b"", 0)
        self._waiting: list[Callable[[], object]] = []
        self._turn: asyncio.Handle | None = None

    def set_maint(self, maint: Mode | None, cause: Cause) -> None:
        """Set or end the maintenance. The caller passes it to the instances."""
        if maint != self._stored.maint:
            self._stored.set(maint, self._stored.checks)
            self._announce(cause)

    def set_checks(self, checks: Mapping[str, NodeCheck], cause: Cause) -> None:
        """Replace the checks, and begin to pass them to the instances."""
        if checks != self._stored.checks:
            before = self._stored.copy
            self._stored.set(self._stored.maint, checks)
            self._announce(cause)
            if self._stored.copy != before:
                self.spread(cause)

    def revive(self) -> None:
        """Continue after a restart, which may have interrupted `spread`."""
        if not self._stored.used:
            return
        cause = Cause(CauseWord.UPDATED, b"", self._entries.wall_ms())
        self._announce(cause)
        copies = (has_copy(body_of(entry)) for entry in self._entries.services())
        if self._stored.copy != HEALTHY or any(copies):
            self.spread(cause)

    def spread(self, cause: Cause, selectors: Collection[Selector] = (Selector(),)) -> None:
        """Update the instances that these may select, by default all; other work gets turns."""
        # Those that still wait stay first, so that frequent changes leave none behind.
        waiting = set(self._behind)
        if len(selectors) > SEARCHES_MAX:
            selectors = dict.fromkeys(Selector(it.service) for it in selectors)
        keys = dict.fromkeys(key for it in selectors for key in self._candidates(it))
        self._behind.extend(key for key in keys if key not in waiting)
        self._cause = cause
        if self._turn is None:
            self._take_turn()

    def when_spread(self, then: Callable[[], object]) -> None:
        """Call `then` once each instance has the changes so far."""
        if self._turn is None:
            then()
        else:
            self._waiting.append(then)

    def close(self) -> None:
        """Stop passing changes to the instances."""
        if self._turn is not None:
            self._turn.cancel()

    def _candidates(self, selector: Selector) -> list[Key]:
        """Return the instances of its service whose packed bodies have the bytes of its tags."""
        if selector.service:
            entries = self._entries.group((Kind.SERVICE, selector.service))
        else:
            entries = [it for it in self._driver.replica.own if it.kind is Kind.SERVICE]
        for tag in map(msgpack.packb, selector.tags):
            entries = [it for it in entries if body_of(it).find(tag) >= 0]
        return [it.key for it in entries]

    def _take_turn(self) -> None:
        self._turn = None
        until = self._loop.time() + SLICE_SECONDS
        while self._behind:
            entry = self._entries.get(self._behind.popleft())
            if entry is not None:
                self._instances.follow_health(entry, self._cause)
            if self._behind and self._loop.time() >= until:
                self._turn = self._loop.call_soon(self._take_turn)
                return
        waiting, self._waiting = self._waiting, []
        for then in waiting:
            then()

    def _announce(self, cause: Cause) -> None:
        record = self._driver.replica.own.record
        assert record is not None
        health = b""
        if self._stored.copy != HEALTHY:
            checks = [concealed(it.held) for it in self._stored.checks.values()]
            health = msgpack.packb([self._stored.maint, checks])
        self._driver.update_record(replace(record, health=health), cause)
