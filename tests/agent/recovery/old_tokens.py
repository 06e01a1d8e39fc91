"""Collects the tokens of a story, and resumes a watch from each of them."""

import math
from copy import deepcopy
from typing import NamedTuple

from discoagent.api import token
from tests.agent.events.token_world import Watcher


class _Kept(NamedTuple):
    watcher: Watcher  # as it was when it got its token
    at: float


class OldTokens:
    """Each token must lead to the current list, by events that follow from each other."""

    def __init__(self, hosts, rng):
        self._hosts, self._rng = hosts, rng
        self._kept = []
        self._log_broken_at = {}  # by node

    def take(self, agent):
        self._kept.append(_Kept(_watch(agent, Watcher()), self._hosts.now))

    def excuse_resets(self, agent):
        """Record that the agent's event log may have a gap until now."""
        self._log_broken_at[agent.node] = self._hosts.now

    def check(self, restarted):
        """Resume from each token, mostly at the agent that has restarted."""
        for kept in list(self._kept):
            agent = restarted
            if self._rng.random() < 0.25:
                agent = self._rng.choice(self._hosts.running())
            watcher = self._resume(agent, kept)
            where = f"{token.read(kept.watcher.token)} at {agent.node}"
            assert watcher.view == _watch(agent, Watcher()).view, where
            for node in watcher.resets:
                assert self._may_reset(node, agent, kept), f"a reset of {node} for {where}"
        if self._rng.random() < 0.5:
            self._take_amid_resumption(restarted)

    def _take_amid_resumption(self, agent):
        kept = self._rng.choice(self._kept)
        watcher = self._resume(agent, kept, enough=self._rng.randrange(1, 4))
        self._kept.append(_Kept(watcher, -math.inf))  # it may be in the midst of a reset

    def _resume(self, agent, kept, enough=None):
        watcher = Watcher(view=deepcopy(kept.watcher.view), token=kept.watcher.token, enough=enough)
        return _watch(agent, watcher, token=watcher.token, caught_up=self._rng.random() < 0.3)

    def _may_reset(self, node, agent, kept):
        """A reset needs a reason: the agent cannot know the node's changes since the token."""
        if kept.at == -math.inf:
            return True
        _, giver, vector = token.read(kept.watcher.token)
        is_own_token = giver is not None and giver.node == agent.node
        if is_own_token and self._log_broken_at.get(agent.node, -math.inf) < kept.at:
            return node != agent.node and agent.started_at >= kept.at  # it changed meanwhile
        other = self._hosts.agents.get(node)  # None for a former name
        has_restarted = other is None or not other.is_running or other.started_at >= kept.at
        was_in_handover = node in vector and not vector[node][1]
        return has_restarted or was_in_handover or agent.started_at >= kept.at


def _watch(agent, watcher, **arguments):
    for event in agent.watch(**arguments):
        if event[0] != "caught-up":
            watcher.take(event)
    return watcher
