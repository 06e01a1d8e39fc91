"""The rules of calls by name: which host means which instances, and when another one is tried."""

import enum
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple, NoReturn

from discoagent.client import choice
from discoagent.client.answers import Listing
from discoagent.errors import DiscoError, InvalidRequest, NoInstance
from discoagent.model.instance import Instance
from discoagent.system.troubles import Troubles

SUFFIX = ".service.disco.internal"
KEY_HEADER = "X-Disco-Key"
INSTANCES_MAX = 3  # that one request tries
IDEMPOTENT = frozenset({"GET", "HEAD", "OPTIONS", "PUT", "DELETE"})

_retries = Troubles(None)


class Failure(enum.Enum):
    """How far a request came that got no answer."""

    NOT_SENT = enum.auto()  # connecting failed
    BROKEN = enum.auto()  # the connection broke: the instance may have executed it
    OTHER = enum.auto()  # such as a timeout: the instance may still be working on it


class ServiceHost(NamedTuple):
    """A host `[TAG.]NAME.service.disco.internal`.

    Tags and names may contain dots, so `names` has each possible NAME, the longest first, as the
    DNS door tries them.
    """

    host: str
    names: tuple[str, ...]

    def meaning(self, services: set[str]) -> tuple[str, tuple[str, ...]] | None:
        """Return the service that it means among these, and its tag if it has one."""
        for name in self.names:
            if spelled := [it for it in services if it.lower() == name]:
                tag = self.names[0].removesuffix(name)[:-1]
                return max(spelled), (tag,) if tag else ()  # lower case sorts last
        return None


@lru_cache(maxsize=1_024)
def service_host(host: str) -> ServiceHost | None:
    """Return the host of a URL as that of a service; None if it is any other."""
    host = host.lower().removesuffix(".")
    if not host.endswith(SUFFIX):
        return None
    labels = host.removesuffix(SUFFIX).split(".")
    return ServiceHost(host, tuple(".".join(labels[start:]) for start in range(len(labels))))


class Attempts:
    """The attempts of one request. `failure`: the error of the last one, or None."""

    def __init__(self, host: ServiceHost, method: str, key: bytes | None) -> None:
        """`key`: the value of the request's `KEY_HEADER`. Raises InvalidRequest if it is empty."""
        if key == b"":
            raise InvalidRequest(f"key: the header {KEY_HEADER} must not be empty", field="key")
        self.failure: Exception | None = None
        self._host = host
        self._method = method
        self._key = key
        self._tried: list[Instance] = []

    def choose(self, listing: Listing) -> Instance:
        """Return an instance whose address was not tried: one of the best, or the key's next.

        Raises NoInstance.
        """
        meant = self._host.meaning(listing.services)
        usable, best = ([], []) if meant is None else listing.choices(*meant, any_case=True)
        if self._tried:
            failed = {(it.address, it.port) for it in self._tried}
            usable = [it for it in usable if (it.address, it.port) not in failed]
            best = choice.best(usable)
        if not best:
            raise NoInstance("no usable instance with a port")
        if self.failure is not None:
            self._report(self._tried[-1], self.failure)
        chosen = choice.any_of(best) if self._key is None else choice.by_key(usable, self._key)[0]
        self._tried.append(chosen)
        return chosen

    def _report(self, failed: Instance, error: Exception) -> None:
        """Warn of a failed attempt, for the caller will not see it if the next one succeeds."""
        _retries.report(
            (failed.address, failed.port),
            f"{self._host.host}: trying another instance, because {failed.name} at "
            f"{failed.address} port {failed.port} failed: {type(error).__name__}: {error}",
            "if this lasts, repair it, and give it a health check that notices the fault",
        )

    def may_retry(self, error: Exception, failure: Failure, rewind: Callable[[], bool]) -> bool:
        """Return whether to try another instance after an error, which gets a note.

        `rewind` prepares the body to be sent again, and returns whether that is possible.
        """
        self.failure = error
        tried = ", ".join(f"{it.name} at {it.address} port {it.port}" for it in self._tried)
        error.add_note(f"{self._host.host}: tried {tried}")
        if len(self._tried) >= INSTANCES_MAX:
            return False
        if failure is Failure.BROKEN:
            return self._method in IDEMPOTENT and rewind()
        return failure is Failure.NOT_SENT

    def give_up(self, error: DiscoError, kind: Callable[[str], Exception]) -> NoReturn:
        """Raise for want of an instance: the last attempt's error, else one of this `kind`."""
        if self.failure is not None:
            raise self.failure from self.failure.__cause__
        message = f"{self._host.host}: {error.message}"
        raise kind(message) from error
