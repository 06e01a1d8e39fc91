"""The troubles that the doors of this host have reported, as findings.

Any user may report, so a finding is only a warning, and names the user unless that is trusted.
"""

from collections.abc import Callable, Iterator
from itertools import chain, repeat
from typing import NamedTuple

from discoagent.agent.findings import Finding, State, with_hidden_rest
from discoagent.agent.local_api.operations import DoorTroublesCall
from discoagent.agent.local_api.replies import Caller

REPORTS_MAX = 6  # of one user; a further one replaces the oldest


class _Report(NamedTuple):
    uid: int
    call: DoorTroublesCall


class DoorReports:
    """The last report of each connection, for as long as it is open."""

    def __init__(
        self, is_connected: Callable[[bytes], bool], is_trusted: Callable[[int], bool]
    ) -> None:
        self._is_connected = is_connected
        self._is_trusted = is_trusted
        self._reports: dict[bytes, _Report] = {}  # by connection, the oldest first

    def replace(self, caller: Caller, call: DoorTroublesCall) -> None:
        """Replace the report of a connection."""
        self._reports.pop(caller.name, None)
        self._drop_closed()
        if not call.troubles:
            return
        uid = caller.asker.uid
        of_user = [name for name, it in self._reports.items() if it.uid == uid]
        if len(of_user) >= REPORTS_MAX:
            del self._reports[of_user[0]]
        self._reports[caller.name] = _Report(uid, call)

    def findings(self) -> Iterator[Finding]:
        """Yield a warning for each trouble."""
        self._drop_closed()
        for uid, call in self._reports.values():
            source = "" if self._is_trusted(uid) else f"uid {uid} reports: "
            subject = f"discoagent-{call.door}"
            summaries = chain(call.summaries, repeat("the door has a trouble"))
            for (text, remedy), summary in zip(call.troubles, summaries, strict=False):
                public = summary and with_hidden_rest(source + summary)
                yield Finding(subject, State.WARNING, source + text, remedy, public)

    def _drop_closed(self) -> None:
        self._reports = {name: it for name, it in self._reports.items() if self._is_connected(name)}
