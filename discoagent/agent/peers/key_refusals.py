"""Connections that failed for their keys: which of them are a trouble, and for how long.

An agent with several keys offers one after the other, and a node that missed a rotation has only
the former key until a peer brings it the new one. So a refusal is held back for a while, and
dropped if a connection with that host succeeds. A stranger at the address of a peer is reported
nevertheless, because it goes on trying. One that gives up at once is only logged: it may have
looked for a former peer whose address this host has got.

A refusal without an address may be that of any host. So it is reported only if no host with a
known address is admitted or refused at about that time.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import NamedTuple

from discoagent.agent.driver import Driver
from discoagent.core.dispatch import PLACE_UNKNOWN
from discoagent.core.peer import PRESENT
from discoagent.endpoints import host_of
from discoagent.mesh.curve import UNKNOWN_HOST, KeyRefusal, Keys
from discoagent.system.troubles import KEPT_MAX

# The time is counted in calls of `look`, because no connection can succeed during a pause.
LOOKS = 3  # for a peer to offer its other keys
LOOKS_IN_ROTATION = 7  # for a node to be greeted, get the new key, and connect with it


@dataclass(slots=True)
class _Held:
    looks_left: int
    times: int = 0
    times_at_look: int = 0
    has_paused: bool = False  # from one look to the next


class _Members(NamedTuple):
    endpoints: set[str]
    hosts: set[str]
    absent: dict[str, list[str]]  # by host, the endpoints that were not greeted yet


class KeyRefusals:
    """The refusals of one incarnation, until they are dropped or passed to the log."""

    def __init__(self, driver: Driver, keys: Callable[[], Keys], former: Collection[str]) -> None:
        """`former` are the endpoints of the previous incarnation's peers."""
        self._driver = driver
        self._keys = keys
        self._former = former
        self._held: dict[KeyRefusal, _Held] = {}
        self._excused: set[str] = set()  # hosts, since the last look
        self._excused_before: set[str] = set()  # and since the one before it
        self._known: _Members | None = None

    def refused(self, refusal: KeyRefusal) -> None:
        """Process a connection that failed."""
        peer = refusal.peer
        if refusal.outbound:
            is_known = peer in self._former or peer in self._members().endpoints
            self._hold(refusal, LOOKS_IN_ROTATION if is_known else 0)
            return
        # Another thread reports the connections that succeed, so a later one may be known first.
        is_excused = peer in self._excused or peer in self._excused_before
        is_rotating = len(self._keys().cluster) > 1
        if peer != UNKNOWN_HOST:
            self._excuse(UNKNOWN_HOST)
        if is_rotating:
            self._greet_absent(peer)
        if not is_excused:
            self._hold(refusal, LOOKS_IN_ROTATION if is_rotating else LOOKS)

    def admitted(self, host: str) -> None:
        """Process that a host has connected with the right key."""
        self._excuse(host)
        self._excuse(UNKNOWN_HOST)

    def end(self, endpoint: str) -> None:
        """Process that an endpoint has accepted one of our keys, or is no longer contacted."""
        self._end(endpoint, outbound=True)

    def look(self) -> None:
        """Report the refusals that no connection has followed. Call it every two seconds."""
        self._excused_before, self._excused = self._excused, set()
        self._known = None
        for refusal, held in list(self._held.items()):
            held.looks_left -= 1
            held.has_paused |= held.times == held.times_at_look
            held.times_at_look = held.times
            if held.looks_left:
                continue
            del self._held[refusal]
            if held.has_paused and not refusal.outbound:
                self._driver.log.stray(refusal.peer, refusal.text)
            else:
                self._driver.log.key_refused(refusal, held.times)

    def _hold(self, refusal: KeyRefusal, looks: int) -> None:
        if looks and len(self._held) < KEPT_MAX:
            self._held.setdefault(refusal, _Held(looks))
        if refusal in self._held:
            self._held[refusal].times += 1
        else:
            self._driver.log.key_refused(refusal, 1)

    def _excuse(self, host: str) -> None:
        self._excused.add(host)
        self._end(host, outbound=False)

    def _end(self, peer: str, *, outbound: bool) -> None:
        for refusal in [it for it in self._held if it.peer == peer]:
            del self._held[refusal]
        self._driver.log.key_accepted(peer, outbound=outbound)

    def _greet_absent(self, host: str) -> None:
        """Connect to the node that may have returned with the former key: it cannot connect to us.

        No other part dials a node that has left. It may come from an address that it does not
        advertise, so all absent nodes are greeted if no node has this one.
        """
        absent = self._members().absent
        if host in self._members().hosts:
            endpoints = absent.pop(host, [])
        else:
            endpoints = [endpoint for each in absent.values() for endpoint in each]
            absent.clear()
        if endpoints:
            self._driver.greet(endpoints)

    def _members(self) -> _Members:
        """Return the members as of this look: in a rotation, each of them may be refused."""
        if self._known is None:
            self._known = _Members(set(), set(), {})
            for view in self._driver.members():
                host = host_of(view.endpoint)
                self._known.endpoints.add(view.endpoint)
                self._known.hosts.add(host)
                if view.state not in PRESENT and view.endpoint != PLACE_UNKNOWN:
                    self._known.absent.setdefault(host, []).append(view.endpoint)
        return self._known
