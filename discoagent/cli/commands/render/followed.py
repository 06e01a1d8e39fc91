"""Tells the agent which services a template uses, because its watch of all services names none."""

from collections.abc import Mapping
from contextlib import suppress

from discoagent.client.lookups import LookupBatch
from discoagent.errors import DiscoError
lazy from discoagent.client import Disco


class FollowedServices:
    """The services of the last text, each counted as one lookup and one follower."""

    def __init__(self, disco: Disco, *, is_needed: bool) -> None:
        """It is not needed beside a watch that names the services."""
        self._is_needed = is_needed
        self._pool = disco._pool  # noqa: SLF001 - not for the users of the library
        self._batch = LookupBatch()
        self._services: set[str] = set()
        self.is_due = False
        """True if the agent may lack something."""
        self._reported_by: object = None  # the connection; the agent forgets the followers with it

    def update(self, used: Mapping[str, int] | None) -> None:
        """Take the number of instances of each service in a new text, if there is one."""
        if used is None:
            return
        for service in self._services - used.keys():
            self._batch.follow(service, -1)
        for service in used.keys() - self._services:
            self._batch.follow(service, 1)
            self._batch.count(service, used[service] > 0)
        self._services = set(used)
        self.is_due = True  # also without a change: a timeout may have closed the connection
        self.report_if_due()

    def report_if_due(self) -> None:
        """Send what the agent lacks. The counts are not worth a failure of the command."""
        if not (self.is_due and self._is_needed):
            return
        self.is_due = False
        with suppress(DiscoError), self._pool.connection(changes=False) as connection:
            is_first, self._reported_by = connection is not self._reported_by, connection
            for call in self._batch.reports("socket", is_first=is_first):
                connection.ask(call, self._pool.timeout)
