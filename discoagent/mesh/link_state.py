"""The states of a link, and the table of its transitions. Pure."""

from enum import Enum, auto


class LinkState(Enum):
    """What a link is doing."""

    CONNECTING = auto()  # not yet connected since the link was made, redialled or screened
    UP = auto()  # the DEALER is connected
    LOST = auto()  # the connection has ended, or its screening has failed; the attempts go on
    RESTING = auto()  # there is no attempt, and messages wait


class Trigger(Enum):
    """What may change the state of a link."""

    ESTABLISHED = auto()  # the DEALER's handshake; without its monitor, that of the SUB
    ENDED = auto()  # by the peer or the network, or because the link hangs up
    SCREENING_FAILED = auto()
    SCREENING_PASSED = auto()
    REDIAL = auto()  # the command; or a dial or a Hello shows that the peer is back
    REST = auto()  # the command; or a dial finds no process
    ATTEMPT = auto()  # each attempt; a resting link gets one from a lookup that began earlier


# Any other pair changes nothing. A link that is up gets ENDED before REDIAL or REST.
TRANSITIONS = {
    (LinkState.CONNECTING, Trigger.ESTABLISHED): LinkState.UP,
    (LinkState.CONNECTING, Trigger.SCREENING_FAILED): LinkState.LOST,
    (LinkState.CONNECTING, Trigger.REST): LinkState.RESTING,
    (LinkState.UP, Trigger.ENDED): LinkState.LOST,
    (LinkState.LOST, Trigger.ESTABLISHED): LinkState.UP,
    (LinkState.LOST, Trigger.SCREENING_PASSED): LinkState.CONNECTING,
    (LinkState.LOST, Trigger.REDIAL): LinkState.CONNECTING,
    (LinkState.LOST, Trigger.REST): LinkState.RESTING,
    (LinkState.RESTING, Trigger.REDIAL): LinkState.CONNECTING,
    (LinkState.RESTING, Trigger.ATTEMPT): LinkState.LOST,
}
