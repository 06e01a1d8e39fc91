"""The facts that the doctor collects, as values."""

from typing import NamedTuple

from discoagent.agent.findings import Finding
from discoagent.agent.registry.declarations import Problem
from discoagent.core.effects import DialOutcome, NodeState
from discoagent.core.local_health import Overload
from discoagent.model.peer_counts import PeerCounts
from discoagent.system.troubles import Trouble

FAR_ROUND_TRIP = 0.5  # seconds; a peer with a longer one is far
RESEND_ROUND_TRIPS = 3  # by which TCP may delay a message if a full queue drops its packet


def resend_seconds(round_trip: float | None) -> float:
    """Return how much later than usual a message of a far peer may arrive; 0 for a near one."""
    return RESEND_ROUND_TRIPS * round_trip if round_trip and round_trip > FAR_ROUND_TRIP else 0.0


class PeerFacts(NamedTuple):
    """The facts about one peer. Times are in seconds, None without an answer.

    - `hears_us`: the time since the peer had a sign that this agent is alive.
    - `skew`: its wall clock minus this host's.
    - `missed_at`: our ports to which it has no connection, as far as the kernel can show it.
    - `boot`: the boot of its host; `version`: that of its agent. Both are empty if unknown.
    - `quarantined`: why its changes are ignored, if they are.
    - `has_bad_path`: a trouble reports that the path to it drops large packets.
    - `round_trip`: to its host and back.
    - `router_answers`: our existing connection to its port has just had an answer.
    - `heartbeats_arrive`: over our existing connection to the next port, so its agent runs.
    - `refuses_us`: it has refused this node's name or key.
    - `has_other_key`: it accepts none of our cluster keys. `lacks_our_key`: it cannot connect.
    - `successor`: another node that answers at its address, such as its host under a new name.
    - `instances`: those that are listed. If the peer is down, they are kept.
    """

    node: str
    endpoint: str
    state: NodeState
    heard: float
    router: DialOutcome
    publisher: DialOutcome
    answered: bool
    hears_us: float | None
    skew: float | None
    missed_at: tuple[int, ...] = ()
    boot: str = ""
    version: str = ""
    quarantined: str = ""
    has_bad_path: bool = False
    round_trip: float | None = None
    router_answers: bool = False
    heartbeats_arrive: bool = False
    refuses_us: bool = False
    instances: int = 0
    has_other_key: bool = False
    lacks_our_key: bool = False
    successor: str = ""

    @property
    def is_far(self) -> bool:
        """True if its round trip is long enough to explain late and lost answers."""
        return (self.round_trip or 0.0) > FAR_ROUND_TRIP


class StateFacts(NamedTuple):
    """The facts about the state directory.

    `exposed` has the problem and the fix if other users may write to it; `trouble` is the error
    that prevents writing; `free` is the space on its disk in bytes, None if unknown.
    `unreadable` has a file that could not be read, with the cause. `is_stalled`: the disk does not
    answer. `lacks_inodes`: no file can be created on it, whatever its space.
    """

    directory: str
    exposed: tuple[str, str] | None = None
    trouble: str | None = None
    free: int | None = None
    unreadable: str | None = None
    is_stalled: bool = False
    lacks_inodes: bool = False


class Facts(NamedTuple):
    """The facts about an agent and its host.

    - `reported_down_by`: the peers that consider this node down.
    - `advertised`, `publisher`: the outcomes of connecting to its own two advertised ports.
    - `uptime`, `suspect_after`: in seconds.
    - `key`: the fingerprint of its cluster key. Unless the agent is also `secure`, peers without a
      key are accepted as well.
    - `service_problems`: the errors in its service files.
    - `present`: the names of all nodes that are alive, suspect or restarting, this one included.
    - `file_warnings`: what is ignored or doubtful in them, and in the configuration.
    - `store`: None without a state directory.
    - `overload`: the present one. `lately_overloaded`: there is one, or was within the last minute.
    - `troubles`: what the parts of the agent have refused or dropped lately, or wait for.
    - `sources`: a finding for each `beacon` and `exec=` in `join`.
    - `peer_counts`: of all peers, whereas `peers` has only the examined ones.
    - `stored_peers`: the nodes whose addresses are stored, also after `forget_after`.
    """

    node: str
    version: str
    uptime: float
    boot: str
    bind: str
    advertise: str
    reported_down_by: tuple[str, ...]
    advertised: DialOutcome
    publisher: DialOutcome
    ready: bool
    alone: bool
    isolated: bool
    secure: bool
    files: int
    store: StateFacts | None
    suspect_after: float
    service_problems: tuple[Problem, ...]
    peers: tuple[PeerFacts, ...]
    key: str | None = None
    file_warnings: tuple[str, ...] = ()
    overload: Overload | None = None
    lately_overloaded: bool = False
    present: tuple[str, ...] = ()
    troubles: tuple[Trouble, ...] = ()
    sources: tuple[Finding, ...] = ()
    peer_counts: PeerCounts = PeerCounts()
    stored_peers: tuple[str, ...] = ()
