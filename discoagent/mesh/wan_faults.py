"""The remedies for the faults of a link between gateways, for the log and for `doctor`.

Other agents of the mesh learn of a fault only as a text, so the remedy is found by its words.
"""

LARGE_LOST = "completes each handshake, but its answers do not arrive"
OTHER_KEY = "has another WAN key"
INVALID = "sends an invalid message"
TOO_FAST = "sends too fast"

_CHECK_PROGRAM = "check that a gateway runs there, and compare the versions of both agents"
_CHECK_ADDRESS = "start that gateway, and compare its `listen` with `addresses` here"
_OF_SET_UP = {
    "is a gateway of": "correct `name` or `addresses` in [[gateway.remote]], or `datacenter` there",
    "differ in their exports": "give them the same `export` and `export_topics`",
}
_REMEDIES = {
    LARGE_LOST: (
        "check the MTU of the path between the gateways, which seems to drop large packets, and "
        "that the agent there does not hang"
    ),
    OTHER_KEY: "put the same WAN key into `gateway.key_file` on both sides, and reload",
    INVALID: _CHECK_PROGRAM,
    TOO_FAST: _CHECK_PROGRAM,
    "several parts": _CHECK_PROGRAM,
    "is an unknown name": "correct `addresses` in [[gateway.remote]], or the name in DNS",
    "cannot be dialled": "raise LimitNOFILE= in the unit of the gateway that dials",
    "refuses the connection": _CHECK_ADDRESS,
    "without a greeting": _CHECK_ADDRESS,
    "is not the port": _CHECK_ADDRESS,
    "takes no connection": "see the log of that gateway",
    **_OF_SET_UP,
}


def is_of_set_up(fault: str) -> bool:
    """Return whether a link with this fault works, but the settings of its ends do not match."""
    return any(words in fault for words in _OF_SET_UP)


def remedy_for(fault: str) -> str:
    """Return what an operator can do about a fault."""
    fitting = (remedy for words, remedy in _REMEDIES.items() if words in fault)
    return next(fitting, "check that the gateways run, and the network and firewalls between them")
