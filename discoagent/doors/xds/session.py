"""One ADS stream: what its client has subscribed to, what it was sent, and what is due.

A session queues no responses. It marks the names that may have changed, and encodes their present
state once the client has acknowledged the last response of that type.
"""

import time
from collections.abc import Callable, Iterable, Iterator
from math import inf

from discoagent.client.lookups import LookupBatch
from discoagent.core.names import is_name
from discoagent.doors.xds import limits, messages, versions
from discoagent.doors.xds.catalog import NO_SERVICE, Catalog, EndpointList, meanings
from discoagent.doors.xds.followed import Followed
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS, Request

# gRPC keeps an endpoint ejected even if it is the last one, so small services get no ejection.
EJECT_ENDPOINTS_MIN = 3
RESPONSE_BYTES = 1 << 20  # further lists wait for the next response; gRPC accepts 4 MiB
WILDCARD = "*"


def names_bytes(names: Iterable[str]) -> int:
    """Estimate the memory of subscribed names. Each label may begin the name of a service."""
    return sum((it.count(".") + 1) * (limits.LABEL_BYTES + len(it.encode())) for it in names)


class _Subscription:
    """The state of one type of resource on a stream."""

    def __init__(self) -> None:
        self.sent: dict[str, int | None] = {}  # by name: a digest of its last resource, if any
        self.due: dict[str, None] = {}  # the names that may have changed, the oldest first
        self.is_requested = False
        self.is_resumed = False  # the client has resources from an earlier stream
        self.wants_all = False
        self.all_sent: object = None  # a digest of the last answer to the wildcard
        self.awaited_nonce: str | None = None
        self._has_named = False
        self._by_service: dict[str, set[str]] = {}
        self._unindexed: set[str] = set()  # not in `_by_service` until they are no longer due

    def subscribe(self, request: Request, added: Iterable[str], removed: Iterable[str]) -> None:
        """Apply a request, which adds and removes these names."""
        if not self.is_requested:
            self.is_requested, self.is_resumed = True, request.version not in ("", versions.EMPTY)
        self._has_named |= bool(request.names)
        self.wants_all = WILDCARD in request.names or not self._has_named
        if not self.wants_all:
            self.all_sent = None
        for name in removed:
            self._remove(name)
        new = dict.fromkeys(sorted(added))
        self.sent.update(new)
        self.due.update(new)
        self._unindexed.update(new)

    def _remove(self, name: str) -> None:
        del self.sent[name]
        self.due.pop(name, None)
        if name in self._unindexed:
            self._unindexed.remove(name)
            return
        for service in {it for _, it in meanings(name)}:
            self._by_service[service].remove(name)
            if not self._by_service[service]:
                del self._by_service[service]

    def mark(self, services: set[str]) -> None:
        """Mark the names that may stand for these services as due."""
        for service in self._by_service.keys() & services:
            self.due.update(dict.fromkeys(self._by_service[service]))

    def settle(self, name: str) -> None:
        """Record that a name is not due until its service changes."""
        del self.due[name]
        if name in self._unindexed:
            self._unindexed.remove(name)
            for _, service in meanings(name):
                self._by_service.setdefault(service, set()).add(name)

    def replace(self, name: str, digest: int) -> bool:
        """Record the present resource of a due name; return whether the client lacks it."""
        self.settle(name)
        before, self.sent[name] = self.sent[name], digest
        return digest != before


class Session:
    """The subscriptions of one stream."""

    def __init__(self, catalog: Catalog, lookups: LookupBatch, *, eject: bool) -> None:
        self._catalog, self._eject = catalog, eject
        self.followed = Followed(lookups)
        self._listeners, self._clusters = _Subscription(), _Subscription()
        self._endpoints = _Subscription()
        # In the order of sending: a client needs a cluster before its endpoints.
        self._types = {
            LISTENERS: self._listeners,
            CLUSTERS: self._clusters,
            ENDPOINTS: self._endpoints,
        }
        self._responses = 0
        self._gathered: dict[str, bytes] = {}  # by name: the lists of the next response
        self._gathered_bytes = 0
        self._is_gathering = False
        self._unencoded: Iterator[bytes] | None = None  # the rest of a response that has begun
        self._encoded: list[bytes] = []
        self._is_c_core = False  # the client is grpcio, or another binding of that library
        self._generation = 0  # of the catalog, when all clusters were last sent
        self._remote: set[str] = set()  # the names that were sent with endpoints on other nodes
        self.inherited: set[str] = set()
        """The names for which the client has such endpoints from an earlier stream."""
        self.names_bytes = 0
        self.troubled: dict[str, int] = {}
        """The names that lack a service or some of its instances, with a digest of these."""
        self.unreported: list[str] = []
        """The new ones among those; the caller empties the list."""

    def receive(self, request: Request, free_bytes: int) -> None:
        """Apply a request. Raises StreamError if its new names need more than `free_bytes`."""
        self._is_c_core |= "C-core" in request.user_agent
        subscription = self._types.get(request.type_url)
        if subscription is None:
            return
        added = request.names.difference(subscription.sent, [WILDCARD])
        removed = subscription.sent.keys() - request.names
        growth = names_bytes(added) - names_bytes(removed)
        if growth > free_bytes:
            most = limits.ALL_NAMES_BYTES_MAX >> 20
            raise limits.exhausted(f"{most} MiB for the names of all streams")
        self.names_bytes += growth
        is_first = not subscription.is_requested
        subscription.subscribe(request, added, removed)
        if request.nonce == subscription.awaited_nonce:
            subscription.awaited_nonce = None
        if subscription is self._endpoints:
            for name in removed:
                self.troubled.pop(name, None)
                self._gathered.pop(name, None)
            self.followed.remove(removed)
            self.inherited -= removed
            self._remote -= removed
            if is_first and not self._catalog.instances.is_complete:
                self.inherited = versions.remote_among(added, request.version)

    def mark(self, services: set[str]) -> bool:
        """Record that these services have changed; return whether a response may be due."""
        self._clusters.mark(services)
        self._endpoints.mark(services)
        return bool(self._clusters.due or self._endpoints.due or self._clusters.wants_all)

    def end_inheritance(self) -> None:
        """Let the client's earlier endpoints go, because the door now knows all services."""
        self._endpoints.due.update(dict.fromkeys(self.inherited))
        self.inherited.clear()

    def next_response(self, deadline: float = inf) -> bytes | None:
        """Return a response that is due, which then counts as sent, or None.

        At the monotonic `deadline` it pauses the work on a long one; see `is_unfinished`.
        """
        if self._unencoded is None:
            self._unencoded = self._due_response(deadline)
        for part in self._unencoded or ():
            self._encoded.append(part)
            if time.monotonic() > deadline:
                return None
        response = b"".join(self._encoded)
        self._unencoded, self._encoded = None, []
        return response or None

    @property
    def is_unfinished(self) -> bool:
        """True if `next_response` has returned None only because its time was over."""
        return self._is_gathering or self._unencoded is not None

    def _due_response(self, deadline: float) -> Iterator[bytes] | None:
        encoders: tuple[Callable[[], Iterable[bytes] | None], ...] = (
            self._due_listeners,
            self._due_clusters,
            lambda: self._due_endpoints(deadline),
        )
        for (type_url, subscription), encode in zip(self._types.items(), encoders, strict=True):
            if subscription.awaited_nonce is None and (resources := encode()) is not None:
                self._responses += 1
                nonce = subscription.awaited_nonce = str(self._responses)
                version = self._version(type_url, nonce) if resources else versions.EMPTY
                return messages.response(type_url, resources, version, nonce)
        return None

    def _version(self, type_url: str, nonce: str) -> str:
        if type_url != ENDPOINTS:
            return nonce
        names, remote = self._endpoints.sent.keys(), self._remote | self.inherited
        return versions.version(nonce, names, remote, all_clusters=self._clusters.wants_all)

    def _due_listeners(self) -> Iterable[bytes] | None:
        """Return all named listeners, because a client deletes those that a response lacks."""
        listeners = self._listeners
        # Envoy waits at its start until its request for all listeners is answered.
        if not listeners.due and (listeners.all_sent or not listeners.wants_all):
            return None
        listeners.due.clear()
        listeners.all_sent = listeners.wants_all
        return map(messages.listener, list(listeners.sent)) if listeners.sent else []

    def _due_clusters(self) -> Iterable[bytes] | None:
        """Return all subscribed clusters if one has changed."""
        clusters, catalog = self._clusters, self._catalog
        is_resuming = clusters.wants_all and clusters.is_resumed and clusters.all_sent is None
        if is_resuming and not (self._endpoints.is_requested or catalog.instances.is_complete):
            return None  # Envoy's request for endpoints will tell which clusters it has
        changed = [it for it in list(clusters.due) if clusters.replace(it, self._ejects(it))]
        whole: list[str] = []
        if clusters.wants_all:
            kept = [it for it in self.inherited if is_name(it) and catalog.find(it) is NO_SERVICE]
            digest = catalog.generation, len(kept)
            if not changed and digest == clusters.all_sent:
                return None
            clusters.all_sent, whole = digest, [*catalog.services, *kept]
            self._repeat_endpoints_of_new_clusters()
        elif not changed:
            return None
        ejects = clusters.sent | dict.fromkeys(whole, self._eject)
        encoded = (messages.cluster(name, eject=bool(eject)) for name, eject in ejects.items())
        return encoded if ejects else []

    def _ejects(self, name: str) -> bool:
        return self._eject and len(self._catalog.find(name).weights) >= EJECT_ENDPOINTS_MIN

    def _repeat_endpoints_of_new_clusters(self) -> None:
        """Envoy waits for the endpoints of a new cluster, even if it has got them before."""
        for name in self._endpoints.sent:
            if self._catalog.services.get(name, 0) > self._generation:
                self._endpoints.sent[name] = self._endpoints.due[name] = None
        self._generation = self._catalog.generation

    def _due_endpoints(self, deadline: float) -> list[bytes] | None:
        """Return the lists that have changed. A client keeps those that a response lacks."""
        for number, name in enumerate(list(self._endpoints.due)):
            if self._gathered_bytes >= RESPONSE_BYTES:
                break
            if number and time.monotonic() > deadline:
                self._is_gathering = True
                return None
            found = self._catalog.find(name)
            self.followed.update(name, found)
            if not found.weights and name in self.inherited:
                self._endpoints.settle(name)
                continue
            self._note_trouble(name, found)
            self.inherited.discard(name)
            (self._remote.add if found.has_remote else self._remote.discard)(name)
            encoded = found.encoded_for_c_core if self._is_c_core else found.encoded
            if self._endpoints.replace(name, hash(encoded)):
                self._gathered[name] = messages.load_assignment(name, encoded)
                self._gathered_bytes += len(ENDPOINTS) + len(self._gathered[name])
        resources = list(self._gathered.values())
        self._gathered, self._gathered_bytes, self._is_gathering = {}, 0, False
        return resources or None

    def _note_trouble(self, name: str, found: EndpointList) -> None:
        if found is not NO_SERVICE and not found.left_out:
            self.troubled.pop(name, None)
        elif self.troubled.get(name) != (digest := hash(found.left_out)):
            self.troubled[name] = digest
            # Envoy still subscribes to a service for a moment after its cluster has been removed.
            if found.left_out or not self._clusters.wants_all:
                self.unreported.append(name)
