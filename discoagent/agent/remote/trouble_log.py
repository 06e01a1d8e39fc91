"""What the federation refuses, drops or waits for in vain, for the log and for `doctor`.

Clients get errors for most of it, but a watch, a failover and a DNS answer cannot show them. Any
client can cause these troubles, so none is a problem; `reports.py` has the findings that are.
"""

from collections.abc import Callable

from discoagent.agent.remote import reports
from discoagent.core.peer import NEVER
from discoagent.datacenters.federation import Federation
from discoagent.datacenters.limits import VIEWS_MAX, WATCH_WAIT_MAX
from discoagent.datacenters.messages import Refusal, Tell, ViewKey
from discoagent.datacenters.view import Condition, View
from discoagent.mesh.wan_faults import is_of_set_up, remedy_for
from discoagent.system.troubles import UNTIL_ENDED, Troubles

CHECK_INTERVAL = 1.0
LASTING = 10.0  # seconds after which a state is reported; a restart or a reload takes less
OUTDATED = (Condition.STALE, Condition.UNREACHABLE)
FEWER_VIEWS = "let clients use fewer names of other datacenters, or ask for all services at once"


class _Lasting:
    """Reports the states that have lasted for a while, and their ends."""

    def __init__(self, troubles: Troubles, ended: str) -> None:
        """`ended` is the text for the end, with {} for the key."""
        self.troubles = troubles
        self._ended = ended
        self._since: dict[str, float] = {}

    def update(self, states: dict[str, tuple[str, str]], now: float) -> None:
        """Process all present states, each with its text and its remedy."""
        for key in self._since.keys() - states.keys():
            self.troubles.end(key, self._ended.format(key))
        self._since = {key: self._since.get(key, now) for key in states}
        for key, since in self._since.items():
            if now - since >= LASTING:
                self.troubles.report(key, *states[key])


class TroubleLog:
    """The troubles of one federation. Those of the WAN's sockets are reported in `mesh/`."""

    def __init__(self, federation: Federation, now: Callable[[], float]) -> None:
        self._federation = federation
        self._limits = Troubles("views", now=now)
        self._outdated = _Lasting(
            Troubles("views", lasts=UNTIL_ENDED, now=now), "no view of {} is out of date any more"
        )
        self._set_up = _Lasting(  # `doctor` has these by the directory
            Troubles(None, lasts=UNTIL_ENDED, now=now), "datacenter {}: that mismatch has ended"
        )
        self._checked_at = NEVER

    def close(self) -> None:
        """Withdraw the reports."""
        self._limits.clear()
        self._outdated.troubles.clear()

    def too_large(self, view: ViewKey) -> None:
        """Report a view that was given up for its size."""
        text = f"{_in_words(view)} does not fit into limits.memory: dropped"
        self._limits.report(view, text, "raise `limits.memory`, or ask for single names")

    def too_many_views(self) -> None:
        """Report a request that found no room for its view."""
        text = f"refused a request for another datacenter: {VIEWS_MAX} views are in use"
        self._limits.report("views", text, FEWER_VIEWS)

    def too_many_requests(self, waiting: int) -> None:
        """Report a request that could not wait."""
        text = f"refused a request for another datacenter: {waiting} are waiting already"
        self._limits.report("waiting", text, "find the client that sends so many at once")

    def no_room_for_ask(self, asker: str) -> None:
        """Report a question that this gateway has dropped."""
        text = f"gateway: dropped a question of {asker}: it holds too many"
        self._limits.report("asks", text, FEWER_VIEWS)

    def answered(self, tell: Tell) -> None:
        """Report it if this gateway's answer refuses a view because of a limit."""
        if view := next((it.view for it in tell.refused if it.reason is Refusal.LIMIT), None):
            text = f"gateway: refused {_in_words(view)}: the gateways have no room for it"
            remedy = f"{FEWER_VIEWS}; if it is too large, raise `limits.memory` on the gateways"
            self._limits.report("refused", text, remedy)

    def check(self, now: float, *, at_once: bool = False) -> None:
        """Report the views that stay out of date, and remotes that are set up wrongly."""
        if now - self._checked_at < CHECK_INTERVAL and not at_once:
            return
        self._checked_at, federation = now, self._federation
        views = {it.key.datacenter: it for it in federation.views if _is_outdated(it, now)}
        if views:
            federation.want_directory(now)  # it has the reason
        self._outdated.update({dc: self._explain(it, now) for dc, it in views.items()}, now)
        remotes = federation.gateway.remotes(now) if federation.gateway else ()
        mistakes = {
            it.name: (f"datacenter {it.name}: {it.error}", remedy_for(it.error))
            for it in remotes
            if is_of_set_up(it.error)
        }
        self._set_up.update(mistakes, now)

    def _explain(self, view: View, now: float) -> tuple[str, str]:
        reason, remedy = reports.why_outdated(view, self._federation, now)
        is_stale = view.condition(now) is Condition.STALE
        effect = "the last known instances" if is_stale else "none of its instances"
        text = f"datacenter {view.key.datacenter} is silent, so clients get {effect}: {reason}"
        return text, remedy


def _is_outdated(view: View, now: float) -> bool:
    is_loading = view.is_arriving(now) and now - view.began < WATCH_WAIT_MAX
    return not is_loading and view.condition(now) in OUTDATED


def _in_words(view: ViewKey) -> str:
    return f"the view of {view.kind.name.lower()} {view.name or '*'} in {view.datacenter}"
