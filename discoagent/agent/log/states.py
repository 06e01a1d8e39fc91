"""The log of the states of peers, and of an overload of this agent.

An overloaded agent sees all its peers waver, and a healthy one sees a slow peer do so. Such changes
are logged as debug, and counted in one line a minute. Changes to and from `down` or `left` are
always logged.
"""

import logging
from collections import Counter
from collections.abc import Callable
from math import inf

from discoagent.core.effects import NodeState, StateChanged
from discoagent.core.local_health import Overload
from discoagent.core.peer import PRESENT

SUMMARY_INTERVAL = 60.0  # seconds
FLAPS_LOGGED = 6  # changes of one peer in such an interval; a restart takes two or three
OVERLOAD_REMEDY = (
    "give the agent more CPU time: raise CPUWeight= and remove CPUQuota= in its unit, or "
    "take load off this host"
)
_NEW_OR_PRESENT = (None, *PRESENT)

_log = logging.getLogger("discoagent")


class StateLog:
    """The state log of one incarnation. `now` returns the time in seconds."""

    def __init__(self, now: Callable[[], float], has_heard: Callable[[str], bool]) -> None:
        self._now = now
        self._has_heard = has_heard
        self._overloaded = False
        self._warned = False  # of the present overload
        self._warned_at = -inf
        self._flaps: Counter[str] = Counter()  # by node, since `_counted_from`
        self._counted_from = now()
        self._left_out: Counter[str] = Counter()  # by node, and not yet in a line

    def changed(self, effect: StateChanged) -> None:
        """Log a change of a peer's state."""
        node = effect.replica.node
        # During a start, a healthy peer is silent until this agent has connected to it.
        is_suspect = effect.after is NodeState.SUSPECT and self._has_heard(node)
        level = logging.WARNING if is_suspect or effect.after is NodeState.DOWN else logging.INFO
        if effect.before in _NEW_OR_PRESENT and effect.after in _NEW_OR_PRESENT:
            if effect.before is not None and not self._overloaded:
                self._flaps[node] += 1
            if self._overloaded or self._flaps[node] > FLAPS_LOGGED:
                self._left_out[node] += 1
                level = logging.DEBUG
        else:
            del self._flaps[node]
        _log.log(
            level,
            "node %s: %s -> %s%s",
            node,
            effect.before or "unknown",
            effect.after,
            f" ({effect.evidence})" if effect.evidence else "",
            extra={"fields": {"peer": node, "state": str(effect.after)}},
        )

    def tick(self, overload: Overload | None) -> None:
        """Note whether this agent is overloaded, and log the lines that are due."""
        now = self._now()
        self._overloaded = overload is not None
        if overload is not None:
            if now - self._warned_at >= SUMMARY_INTERVAL:
                self._warned, self._warned_at = True, now
                _log.warning(
                    "this agent is overloaded: it is up to %.1f s behind, and waits longer before "
                    "it sets peers down (changes of peers not logged: %d); %s",
                    overload.delay,
                    self._left_out.total(),
                    OVERLOAD_REMEDY,
                )
                self._left_out.clear()
        elif self._warned:
            self._warned = False
            text = "this agent is no longer overloaded (changes of peers not logged: %d)"
            _log.info(text, self._left_out.total())
            self._left_out.clear()
        elif now - self._counted_from >= SUMMARY_INTERVAL:
            self._counted_from = now
            self._sum_up_flaps()

    def _sum_up_flaps(self) -> None:
        if self._left_out:
            named = ", ".join(node for node, _ in self._left_out.most_common(3))
            more = len(self._left_out) - 3
            _log.warning(
                "peers keep changing between alive, suspect and restarting: %s%s (changes not "
                "logged: %d); see `discoctl why NODE`",
                named,
                f" and {more} more" if more > 0 else "",
                self._left_out.total(),
            )
        # A peer that goes on flapping gets no new lines of its own.
        flapping = [node for node in self._left_out if self._flaps[node] > FLAPS_LOGGED]
        self._flaps = Counter(dict.fromkeys(flapping, FLAPS_LOGGED))
        self._left_out.clear()
