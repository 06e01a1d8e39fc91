"""The log of what the replica does: its effects, and the budgets that nodes exceed.

Each effect is logged once, with an appropriate level. A faulty peer may cause thousands of errors a
second, under many names. Repeated errors are logged as warnings the first, the tenth, the hundredth
time and so on. All peers together get at most LINES_AT_ONCE such lines at a time, and then one in
SECONDS_A_LINE. The rest is logged as debug.

An exceeded budget is logged at most once a minute, with the number. For the states of peers, see
`state_log`.
"""

import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from typing import Any, assert_never

from discoagent.agent.state_log import SUMMARY_INTERVAL, StateLog
from discoagent.core.digest import fingerprint
from discoagent.core.effects import (
    Answer,
    Broadcast,
    Connect,
    Dial,
    Disconnect,
    Effect,
    Emit,
    Greeted,
    HelloRefused,
    IncarnationTooLow,
    KeyReplaced,
    KeysReceived,
    NameConflict,
    PollReceived,
    Probed,
    Redial,
    ReportedDown,
    SeenBy,
    Send,
    StateChanged,
)
from discoagent.core.limits import Budgets
from discoagent.quota import Quota
from discoagent.wire.fields import WireError

NOTED_MAX = 1_000
LINES_AT_ONCE, SECONDS_A_LINE = 20, 10.0

_log = logging.getLogger("discoagent")
BUDGET_INTERVAL = 60.0  # seconds between two lines about one budget

BUDGETS: Mapping[object, str] = {
    "reported-in-vain": "other nodes report more than {0.reported_nodes} nodes that have never "
    "answered this agent (limits.reported_nodes): dropped %d of them; further reported "
    "nodes have to wait",
    "quarantined": "a node has more than {0.node_entries} entries or {0.node_bytes} bytes, or "
    "too large a share of the {0.memory} bytes for all nodes (limits.node_entries, "
    "node_bytes, memory): its changes are ignored; see QUARANTINED in `discoctl members -o "
    "wide` (new cases: %d)",
    ("router", "rate"): "a node sends more than {0.node_messages} messages a second "
    "(limits.node_messages): dropped %d",
}


class Rate:
    """A rate limit: `burst` times at once, then once in `seconds`."""

    def __init__(self, now: Callable[[], float], burst: int, seconds: float) -> None:
        self._now = now
        self._burst = burst
        self._seconds = seconds
        self._left = float(burst)
        self._at = now()

    def allows(self) -> bool:
        """Use the limit once; return False if it is exhausted."""
        at = self._now()
        self._left = min(self._left + (at - self._at) / self._seconds, self._burst)
        self._at = at
        if self._left < 1:
            return False
        self._left -= 1
        return True


class EffectLog:
    """The effect log of one incarnation. `now` returns the time in seconds."""

    def __init__(self, now: Callable[[], float], lately_overloaded: Callable[[], bool]) -> None:
        self.states = StateLog(now)
        self._lately_overloaded = lately_overloaded
        self._times: Counter[tuple[str, ...]] = Counter()
        self._rate = Rate(now, LINES_AT_ONCE, SECONDS_A_LINE)
        self._blamed_overload = Rate(now, 1, SUMMARY_INTERVAL)
        self._now = now
        self._keys_refused = Quota[str](0)
        self._left_out = 0  # suppressed lines since the last one

    def nonsense(self, socket: str, peer: str, error: WireError) -> None:
        """Log that a message of a peer was dropped."""
        text = f"dropped a message on the {socket} socket from {peer}: {error}"
        self._log_error(("nonsense", peer, error.reason), text, peer)

    def key_refused(self, peer: str, text: str) -> None:
        """Log a connection that failed for its keys: one line a peer and minute, with a count."""
        if count := self._keys_refused.refusals_to_log(text, self._now()):
            times = f" ({count} times)" if count > 1 else ""
            _log.warning("%s%s", text, times, extra=_about(peer))

    def _log_error(self, key: tuple[str, ...], text: str, peer: str) -> None:
        """Log an error of a peer; `key` identifies repeated errors."""
        if len(self._times) >= NOTED_MAX and key not in self._times:
            self._times.clear()
        self._times[key] += 1
        times = self._times[key]
        due = str(times).strip("0") == "1"  # 1, 10, 100, ...
        aloud = due and self._rate.allows()
        self._left_out += due and not aloud
        if aloud and times > 1:
            text += f" ({times} times so far)"
        if aloud and self._left_out:
            text += f" ({self._left_out} similar lines were suppressed)"
            self._left_out = 0
        _log.log(logging.WARNING if aloud else logging.DEBUG, "%s", text, extra=_about(peer))

    def log(self, effect: Effect) -> None:  # noqa: C901 - one case for each effect
        """Log one effect. Changes of instances are not logged; watches show them."""
        match effect:
            case Send(endpoints=to) | Answer(to=to):
                _log.debug("> %s to %s", type(effect.message).__name__, to)
            case StateChanged():
                self.states.changed(effect)
            case HelloRefused():
                self._refused(effect)
            case ReportedDown():
                self._reported_down(effect)
            case KeyReplaced(node=node):
                before, after = (fingerprint(it.encode()) for it in (effect.before, effect.after))
                text = "node %s has returned with another node key: %s, before %s"
                _log.warning(text, node, after, before, extra=_about(node))
            case Greeted():
                _log.debug("< welcome of %s at %s", effect.peer, effect.endpoint)
            case Connect() | Dial() | Redial() | Disconnect():
                _log.debug("= %s %s", type(effect).__name__.lower(), effect.endpoint)
            case Broadcast() | Emit() | Probed() | SeenBy() | KeysReceived() | PollReceived():
                pass
            case NameConflict() | IncarnationTooLow():
                pass  # they end this incarnation, which is logged then
            case _:
                assert_never(effect)

    def _refused(self, effect: HelloRefused) -> None:
        """Log a refused Hello. Its text may contain a time, so it is not part of the key."""
        who = "refused" if effect.by_us else "refused by"
        key = ("refused", who, effect.peer.node, effect.kind.name)
        self._log_error(key, f"{who} {effect.peer.node}: {effect.text}", effect.peer.node)

    def _reported_down(self, effect: ReportedDown) -> None:
        """Log that a peer considers this node down. After an overload, all of them may."""
        node = effect.reported_by.node
        if self._lately_overloaded():
            if self._blamed_overload.allows():
                text = "node %s considers this node down, because this agent is or was overloaded"
                _log.warning(text, node, extra=_about(node))
            else:
                _log.debug("node %s considers this node down", node, extra=_about(node))
            return
        text = (
            f"node {node} considers this node down, because it cannot connect to "
            f"{effect.endpoint}; open that port and the next one for it, or correct `advertise`"
        )
        self._log_error(("down", node, effect.endpoint), text, node)


def _about(peer: str) -> dict[str, dict[str, str]]:
    """Return the fields of a log record: see `logs`."""
    return {"fields": {"peer": peer}}


class BudgetLog:
    """Compares the counters of the replica and the transport with those of the last look."""

    def __init__(self, counters: Sequence[Mapping[Any, int]], budgets: Budgets) -> None:
        self._counters = counters
        self._budgets = budgets
        self._logged: dict[object, tuple[float, int]] = {}

    def log_exceeded(self, now: float) -> None:
        """Log each budget that was exceeded since its last line."""
        for name, text in BUDGETS.items():
            count = sum(counters.get(name, 0) for counters in self._counters)
            at, before = self._logged.get(name, (-BUDGET_INTERVAL, 0))
            if count > before and now - at >= BUDGET_INTERVAL:
                self._logged[name] = now, count
                _log.warning(text.format(self._budgets), count - before)
