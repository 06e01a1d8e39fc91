"""The rules of calls by name: which host means which instances, and when another one is tried."""

import enum
import errno
import ssl
import time
from collections.abc import Callable
from functools import lru_cache
from typing import NamedTuple, NoReturn, Self

from discoagent.adapters.balancer import Balancer, Call, Outcome
from discoagent.client import choice
from discoagent.client.answers import Choices, Listing
from discoagent.core.limits import NAME_BYTES_MAX
from discoagent.errors import DiscoError, InvalidRequest, NoInstance
from discoagent.model.instance import Instance
from discoagent.portability import after_fork_in_child
from discoagent.system.troubles import Troubles

SUFFIX = ".service.disco.internal"
KEY_HEADER = "X-Disco-Key"
CACHED_HOST_MAX = 512  # characters
INSTANCES_MAX = 3  # that one request tries
IDEMPOTENT = frozenset({"GET", "HEAD", "OPTIONS", "PUT", "DELETE"})
LOCAL_ERRNOS = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.EADDRNOTAVAIL})
CAUSES_MAX = 8  # of an error that are examined; a chain may be a loop
REMEDY = "if this lasts, check the instance, and the network between this host and it"

_retries = Troubles(None)
_ejections = Troubles(None)
_balancer = Balancer()  # one for the process, because many programs make a client for each request
after_fork_in_child(_balancer.forget_calls)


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
                tag = self.host.removesuffix(name + SUFFIX)[:-1]
                return max(spelled), (tag,) if tag else ()  # lower case sorts last
        return None


def service_host(host: str) -> ServiceHost | None:
    """Return the host of a URL as that of a service; None if it is any other."""
    return _service_host(host) if len(host) > CACHED_HOST_MAX else _cached_service_host(host)


def _service_host(host: str) -> ServiceHost | None:
    host = host.lower().removesuffix(".")
    if not host.endswith(SUFFIX):
        return None
    # A URL may come from anyone, and all suffixes of a long host would exhaust the memory.
    labels = host.removesuffix(SUFFIX)[-NAME_BYTES_MAX - 1 :].split(".")
    names = [".".join(labels[start:]) for start in range(len(labels))]
    if len(names) > 1 and len(names[0]) > NAME_BYTES_MAX:  # else the agent's refusal names the rule
        del names[0]
    return ServiceHost(host, tuple(names))


_cached_service_host = lru_cache(maxsize=1_024)(_service_host)


def _has_local_cause(error: BaseException) -> bool:
    """Return whether this host lacks sockets, or one transport's TLS settings may be the cause."""
    for _ in range(CAUSES_MAX):
        # The other subclasses of SSLError stand for a broken or silent connection.
        if type(error) in (ssl.SSLError, ssl.SSLCertVerificationError):
            return True
        if isinstance(error, OSError) and error.errno in LOCAL_ERRNOS:
            return True
        error = error.__cause__ or error.__context__ or error
    return False


class Attempts:
    """The attempts of one request, in a `with` block. `failure`: the last one's error, or None."""

    def __init__(self, host: ServiceHost, method: str, key: bytes | None, *, balance: bool) -> None:
        """`key`: the value of the request's `KEY_HEADER`. Raises InvalidRequest if it is empty."""
        if key == b"":
            raise InvalidRequest(f"key: the header {KEY_HEADER} must not be empty", field="key")
        self.failure: Exception | None = None
        self._host = host
        self._method = method
        self._key = key
        self._balance = balance
        self._tried: list[Instance] = []
        self._call: Call | None = None
        self._is_reported = False  # the last failure

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        # The cancellations of asyncio and gevent are no `Exception`; the error of a body is one.
        self._end(Outcome.UNKNOWN if isinstance(error, Exception) else Outcome.CANCELLED)

    def choose(self, listing: Listing) -> Instance:
        """Return an instance whose address was not tried: one of the best, or the key's next.

        Raises NoInstance.
        """
        meant = self._host.meaning(listing.services)
        choices = Choices([]) if meant is None else listing.choices(*meant, any_case=True)
        if self._tried:
            failed = {(it.address, it.port) for it in self._tried}
            choices = Choices([it for it in choices.usable if (it.address, it.port) not in failed])
        if not choices.usable:
            raise NoInstance("no usable instance with a port")
        if self.failure is not None and not self._is_reported:
            # The caller will not see this failure if the next attempt succeeds.
            self._report(_retries, "trying another instance", self.failure)
        self._tried.append(self._one_of(choices))
        return self._tried[-1]

    def _one_of(self, choices: Choices) -> Instance:
        if not self._balance:
            if self._key is None:
                return choice.any_of(choices.best.instances)
            return choice.by_key(choices.usable, self._key)[0]
        now = time.monotonic()
        if self._key is None:  # a request has few attempts, so only its first may be a probe
            self._call = _balancer.begin(choices, now, choice.random, may_probe=not self._tried)
        else:
            self._call = _balancer.begin_by_key(choices, self._key, now)
        return self._call.instance

    def _end(self, outcome: Outcome, cause: Exception | int = 0) -> None:
        call, self._call = self._call, None
        now, status = time.monotonic(), cause if isinstance(cause, int) else 0
        self._is_reported = call is not None and _balancer.end(call, outcome, now, status)
        if self._is_reported:
            self._report(_ejections, "ejecting an instance while enough others work", cause)

    def _report(self, troubles: Troubles, action: str, cause: Exception | int) -> None:
        failed = self._tried[-1]
        why = f"status {cause}" if isinstance(cause, int) else f"{type(cause).__name__}: {cause}"
        troubles.report(
            (failed.address, failed.port),
            f"{self._host.host}: {action}, because {failed.name} at "
            f"{failed.address} port {failed.port} failed: {why.removesuffix(': ')}",
            REMEDY,
        )

    def answered(self, status: int) -> None:
        """End the attempt, because the headers of its response have arrived."""
        self._end(Outcome.FAILED if status >= 500 else Outcome.SUCCEEDED, status)

    def may_retry(
        self, error: Exception, failure: Failure, rewind: Callable[[], bool], *, by_caller: bool
    ) -> bool:
        """End the attempt with an error, which gets a note. Return whether to try another instance.

        `rewind` prepares the body to be sent again, and returns whether that is possible.
        `by_caller`: the error may be the caller's fault, so it does not count against the instance.
        """
        if by_caller or _has_local_cause(error):
            self._end(Outcome.UNKNOWN)
        else:
            self._end(Outcome.UNREACHABLE if failure is Failure.NOT_SENT else Outcome.FAILED, error)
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
