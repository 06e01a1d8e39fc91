"""Which requests of a socket are still answered when its client is gone.

A client's last pushes often arrive together with its close, so they get a moment to finish. All
other requests are dropped, because they could only show a client that is gone.
"""

from collections.abc import Iterable

from discoagent.phoenix.channel import Channel
from discoagent.phoenix.frames import Request
from discoagent.phoenix.policy import Policy

LAST_PUSHES_SECONDS = 1.0  # in all, from the first sign that the client is gone
UNREAD_FRAME_SECONDS = 0.05  # after a failed send, for the server to hand over a buffered frame


class LastPushes:
    """Selects the pushes of the channels that were joined when the client went."""

    def __init__(self, channels: Iterable[Channel], policy: Policy) -> None:
        self._join_refs = {it.topic.name: it.join_ref for it in channels}
        self._policy = policy

    def keeps(self, request: Request) -> bool:
        """Return whether a request is still answered. Pass those of a topic in their order."""
        if request.topic not in self._join_refs:
            return False
        is_current = request.join_ref in (None, self._join_refs[request.topic])
        if request.event == "phx_join" or (is_current and request.event == "phx_leave"):
            del self._join_refs[request.topic]  # later pushes are not meant for this channel
            return False
        return is_current and self._policy.outlasts_client(request.event)
