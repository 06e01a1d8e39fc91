"""Decides which connections that failed for their cluster key are reported, and when.

Some refusals are harmless. An agent with several keys offers one after the other. A node that has
missed a rotation has only the former key, until a peer brings it the new one. So the report of a
refusal is delayed, and is dropped if a connection with that host succeeds.

A stranger at the address of a peer is still reported, because it keeps trying. A host that gives up
at once is only logged: it may have looked for a former peer whose address this host has now.

libzmq may close a refused connection before its address was read. Such a refusal may be that of any
host, so it is reported only if no host with a known address is admitted or refused at about that
time.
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

# The delay is counted in ticks and not in seconds, because no connection can succeed while this
# agent is paused.
DELAY_TICKS = 3  # for a peer to offer its other keys
DELAY_TICKS_IN_ROTATION = 7  # for a node to be greeted, get the new key, and connect with it


@dataclass(slots=True)
class _PendingRefusal:
    """A refusal whose warning is still delayed."""

    ticks_until_report: int
    attempts: int = 0
    attempts_at_last_tick: int = 0
    had_tick_without_attempt: bool = False  # then the host does not keep trying


class _Members(NamedTuple):
    """The endpoints and hosts of the cluster's members."""

    endpoints: set[str]
    hosts: set[str]
    absent_endpoints_by_host: dict[str, list[str]]  # until they are greeted


class KeyRefusals:
    """Delays the warning about a wrong cluster key, and drops it if that host then connects."""

    def __init__(
        self, driver: Driver, get_keys: Callable[[], Keys], former_endpoints: Collection[str]
    ) -> None:
        """`former_endpoints` are those of the previous incarnation's peers."""
        self._driver = driver
        self._get_keys = get_keys
        self._former_endpoints = former_endpoints
        self._unreported_refusals: dict[KeyRefusal, _PendingRefusal] = {}
        self._recently_excused_hosts: set[str] = set()  # since the last tick
        self._hosts_excused_last_tick: set[str] = set()
        self._cached_members: _Members | None = None

    def on_refused(self, refusal: KeyRefusal) -> None:
        """Record a connection, in either direction, that failed for its cluster key."""
        peer = refusal.peer
        if refusal.outbound:
            is_known = peer in self._former_endpoints or peer in self._get_members().endpoints
            self._delay_report(refusal, DELAY_TICKS_IN_ROTATION if is_known else 0)
            return
        # Another thread reports the connections that succeed. So a success may be known before the
        # refusal that preceded it.
        is_excused = peer in self._recently_excused_hosts or peer in self._hosts_excused_last_tick
        is_rotating = len(self._get_keys().cluster) > 1
        if peer != UNKNOWN_HOST:
            self._excuse_host(UNKNOWN_HOST)
        if is_rotating:
            self._greet_absent_members(peer)
        if not is_excused:
            self._delay_report(refusal, DELAY_TICKS_IN_ROTATION if is_rotating else DELAY_TICKS)

    def on_host_authenticated(self, host: str) -> None:
        """Drop the refusals of a host that has now connected with the right key."""
        self._excuse_host(host)
        self._excuse_host(UNKNOWN_HOST)

    def clear_endpoint(self, endpoint: str) -> None:
        """Drop the refusals by an endpoint that has accepted a key, or is no longer contacted."""
        self._clear_refusals(endpoint, outbound=True)

    def is_refused_by(self, endpoint: str) -> bool:
        """Return whether an endpoint has refused all our keys, even if the report is delayed."""
        is_delayed = any(it.outbound and it.peer == endpoint for it in self._unreported_refusals)
        return is_delayed or self._driver.log.is_key_refused_by(endpoint)

    def tick(self) -> None:
        """Report the refusals whose delay is over. Call it every two seconds."""
        self._hosts_excused_last_tick = self._recently_excused_hosts
        self._recently_excused_hosts = set()
        self._cached_members = None
        for refusal, pending in list(self._unreported_refusals.items()):
            pending.ticks_until_report -= 1
            pending.had_tick_without_attempt |= pending.attempts == pending.attempts_at_last_tick
            pending.attempts_at_last_tick = pending.attempts
            if pending.ticks_until_report:
                continue
            del self._unreported_refusals[refusal]
            if pending.had_tick_without_attempt and not refusal.outbound:
                self._driver.log.stray(refusal.peer, refusal.text)
            else:
                self._driver.log.key_refused(refusal, pending.attempts)

    def _delay_report(self, refusal: KeyRefusal, ticks: int) -> None:
        """Count a refusal, and report it after so many ticks; at once if too many wait."""
        if ticks and len(self._unreported_refusals) < KEPT_MAX:
            self._unreported_refusals.setdefault(refusal, _PendingRefusal(ticks))
        if refusal in self._unreported_refusals:
            self._unreported_refusals[refusal].attempts += 1
        else:
            self._driver.log.key_refused(refusal, 1)

    def _excuse_host(self, host: str) -> None:
        """Drop a host's refusals as harmless, and ignore its further ones for up to two ticks."""
        self._recently_excused_hosts.add(host)
        self._clear_refusals(host, outbound=False)

    def _clear_refusals(self, peer: str, *, outbound: bool) -> None:
        for refusal in [it for it in self._unreported_refusals if it.peer == peer]:
            del self._unreported_refusals[refusal]
        self._driver.log.key_accepted(peer, outbound=outbound)

    def _greet_absent_members(self, host: str) -> None:
        """Greet the absent nodes on a host that was refused during a key rotation.

        Such a node may have returned with the former key, so it cannot connect to us. No other part
        dials a node that has left. The node may also connect from an address that it does not
        advertise, so all absent nodes are greeted if the host is no member's.
        """
        absent = self._get_members().absent_endpoints_by_host
        if host in self._get_members().hosts:
            endpoints = absent.pop(host, [])
        else:
            endpoints = [endpoint for each in absent.values() for endpoint in each]
            absent.clear()
        if endpoints:
            self._driver.greet(endpoints)

    def _get_members(self) -> _Members:
        """Return the members, which are cached until the next tick.

        During a rotation, each member may cause a refusal.
        """
        if self._cached_members is None:
            self._cached_members = _Members(set(), set(), {})
            for view in self._driver.members():
                host = host_of(view.endpoint)
                self._cached_members.endpoints.add(view.endpoint)
                self._cached_members.hosts.add(host)
                if view.state not in PRESENT and view.endpoint != PLACE_UNKNOWN:
                    self._cached_members.absent_endpoints_by_host.setdefault(host, []).append(
                        view.endpoint
                    )
        return self._cached_members
