"""The grace period of `--allow-empty`, which each service in a rendered file has for itself.

With `--keep-lost`, the period does not run while `PeerCounts.most_are_lost` holds, and the
service's latest events are removals by `node-down`. An event from a living node ends that hold, so
maintenance and scaling to zero still apply. The service also empties if the only peer dies, if half
of the peers are alive, or if the peers leave or are forgotten. The hold has these limits:

- Instances that were removed before most peers were lost do not return. So a firewall rule that is
  applied host by host can still empty a service.
- A repair host by host ends it once half of the peers are back, even if the service's own are not.
- A service that still has one instance gets only that one. So the file may shrink for a few seconds
  while the peers go down one by one.
- An event ends it even if the template does not select its instance, such as a local one that is
  `pending` or has another tag.
- It ends with `timing.forget_after`, which is one minute in the Kubernetes manifest, or sooner if
  some peers were down before. If the agent restarts and is then alone, that rule applies instead.
- A `render` that starts after the removals, also with `--once`, empties the service. So does a
  restart of an agent that still reaches some peers.
"""

from collections.abc import Mapping
from math import inf
from typing import Any, NamedTuple

from discoagent.model.instance import Event, Instance
from discoagent.model.pauses import Pauses
from discoagent.model.peer_counts import PeerCounts


class Snapshot(NamedTuple):
    """All instances of a service. `is_remote`: the text uses an instance of another node."""

    instances: list[Instance]
    is_remote: bool


class GracePeriods:
    """Decides how long an empty service keeps its last instances.

    `last` has the services with instances in the file. `deadlines` has those that the current
    attempt has found empty; a deadline is infinite while the agent cannot know the service.

    `lost` serves `--keep-lost`. It has the instances that each service's latest events have removed
    by `node-down`. An empty service keeps these without a deadline; `last` may have only one of
    them, because peers go down one by one. Call `take_status` between an event and a use of `lost`.
    """

    def __init__(self, seconds: float, *, keep_lost: bool = False) -> None:
        self.last: dict[str, Snapshot] = {}
        self.deadlines: dict[str, float] = {}
        self.lost: dict[str, list[Instance]] = {}
        self.pauses = Pauses()  # needed only with lost instances
        self.alone = self.state_unread = False  # from the agent's status
        self._seconds = seconds
        self._keep_lost = keep_lost
        self._previous: dict[str, float] = {}
        self._now = 0.0

    def take_event(self, event: Event) -> None:
        """Collect a removal by `node-down`. An event from a living node clears its service's."""
        instance = event.instance or event.before
        if not self._keep_lost or instance is None:
            return
        if event.kind == "removed" and event.cause == "node-down":
            self.lost.setdefault(instance.service, []).append(instance)
        elif (event.kind, event.cause) != ("removed", "traffic"):  # a pause on another lost node
            self.lost.pop(instance.service, None)

    def take_status(self, status: Mapping[str, Any]) -> None:
        """Record the agent's status, and clear all lost instances unless most peers are lost."""
        self.alone, self.state_unread = status["alone"], status["state_unread"]
        if not PeerCounts.from_status(status).most_are_lost:
            self.lost.clear()

    def unpaused_lost(self) -> dict[str, list[Instance]]:
        """Return the lost instances that a service may keep."""
        found = {
            service: [it for it in lost if not self.pauses.selects(it)]
            for service, lost in self.lost.items()
        }
        return {service: lost for service, lost in found.items() if lost}

    def begin_attempt(self, now: float) -> None:
        """Forget the deadlines of the services that were not empty in the previous attempt."""
        self._previous, self.deadlines, self._now = self.deadlines, {}, now

    def protects(self, service: str) -> bool:
        """Record that a service is empty; return whether its grace period is still running."""
        if not self._seconds:
            return False
        may_be_remote = service not in self.last or self.last[service].is_remote
        if self.state_unread or (self.alone and may_be_remote):
            deadline = inf
        else:  # a full period follows a pause: a peer's instances arrive after its handshake
            deadline = min(self._previous.get(service, inf), self._now + self._seconds)
        self.deadlines[service] = deadline
        return deadline > self._now

    def was_empty(self, service: str) -> bool:
        """Return whether the previous attempt found a service empty."""
        return service in self._previous

    def running(self) -> dict[str, float]:
        """Return the deadlines that have not passed."""
        return {name: end for name, end in self.deadlines.items() if end > self._now}
