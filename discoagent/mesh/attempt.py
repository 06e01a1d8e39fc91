"""One attempt of a link: the state that ends when the link hangs up."""

from dataclasses import dataclass

from discoagent.endpoints import Endpoint
from discoagent.mesh.screening import Screenings
from discoagent.model.cluster_key import ClusterKey


@dataclass(slots=True)
class Attempt:
    """Both connections to one address with one key, also while libzmq reconnects them.

    Only its link assigns the fields.
    """

    address: Endpoint  # of the peer's ROUTER
    key: ClusterKey | None
    screenings: Screenings
    has_queue: bool = False  # the DEALER has the address; until then, its events are outdated
    descriptor: int = -1  # the DEALER's, from its TCP connection on
    is_subscribing: bool = False  # the SUB is connected, and in its handshake
    is_subscribed: bool = False

    @property
    def publisher(self) -> Endpoint:
        """The address of the peer's PUB."""
        return Endpoint(self.address.host, self.address.port + 1)
