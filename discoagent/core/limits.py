"""All limits of the protocol, and assertions of the relations between them.

Each limit has a defined outcome when it is exceeded: `wire/` rejects the message, `replica.py`
drops the data and counts it, and the local API returns an error with the field and the limit.
"""

from dataclasses import dataclass

NAME_BYTES_MAX = 128
HOST_BYTES_MAX = 253
OWNER_IDENTITY_BYTES = 8
NUMBER_MAX = 2**53  # of counters and times: JSON readers represent integers exactly up to here
TIME_MS_MAX = 253_402_300_799_999  # the end of the year 9999: RFC 3339 has no later time
OWNER_BYTES_MAX = 5 * 1024  # packed path of the executable (PATH_MAX) and systemd unit
ACTOR_BYTES_MAX = OWNER_BYTES_MAX
ENTRY_BYTES_MAX = 16 * 1024  # as registered
BODY_BYTES_MAX = ENTRY_BYTES_MAX + 1024  # with the states and the mode that the agent adds later
CAUSE_WORD_BYTES_MAX = 32
ENDPOINT_BYTES_MAX = 300
LABELS_MAX = 64
NODE_CHECKS_MAX = 16
HEALTH_BYTES_MAX = 2 * ENTRY_BYTES_MAX  # of a node: its checks as added, their states, its mode
FEATURES_MAX = 64
REASON_BYTES_MAX = 1_280

REMOTES_MAX = 255  # datacenters that one gateway reads
NODES_MAX = 8_192  # nodes that one replica knows, and that one message names
ENTRIES_PER_NODE_MAX = 500_000  # the last page of a scan lists them all in one message
ENTRIES_PER_USER_MAX = ENTRIES_PER_NODE_MAX // 2
ENTRIES_BYTES_PER_USER_MAX = 128 * 1024 * 1024  # every agent of the cluster holds them in memory
PEER_CONNECTIONS_MAX = 2 * NODES_MAX  # one to each of the two ports of a node
PEER_CONNECTIONS_PER_ADDRESS_MAX = 1_024  # 512 agents can share an address, such as behind NAT

MESSAGE_BYTES_MAX = 4 * 1024 * 1024  # libzmq closes the connection of a peer that sends more
WAN_FRAME_BYTES_MAX = 1024 * 1024  # the same between gateways
CHUNK_BYTES_MAX = 512 * 1024  # a delta or page of this size is complete, and the next one begins
CHUNK_ENTRIES_MAX = 5_000
SEGMENT_BYTES_MAX = 4 * CHUNK_BYTES_MAX  # a join may remove more entries than one delta names
LIVE_RUN_BYTES = 6  # approximate size of each run of live dots in the last page of a scan
CHUNKS_PER_REQUEST = 4
CHAINS_PER_REQUEST = 256
EXTENSIONS_MAX = 16
EXTENSION_BYTES_MAX = 1_024

DELTAS_MAX = CHUNK_ENTRIES_MAX  # in one `DeltaMessage`

TAIL_MAX = 64  # deltas that wait beyond a gap, for each chain
TAIL_BYTES_MAX = 2 * CHUNK_BYTES_MAX  # of these; the rest is fetched again
RING_STEPS_MIN = 10_000  # a ring has at least this many steps, unless it reaches a limit below
RING_BYTES_MAX = 16 * 1024 * 1024
PEER_RINGS_STEPS_MAX = 24_000  # in the rings of all peers together, unless all are short
PEER_RINGS_BYTES_MAX = 48 * 1024 * 1024  # in memory, where a step is larger than on the wire
SHORT_RING_STEPS, SHORT_RING_BYTES = 4, 6 * 1024  # such a ring does not make room for others
FORGOTTEN_MAX = 4_096
GREETINGS_IN_FLIGHT = 50
PROBED_MAX = 256  # silent nodes named in one probe
PATIENCE_MS_MAX = 86_400_000  # one day
SEEN_PENDING_MAX = 1_000  # `Seen` questions that wait; further ones are answered immediately
SEEN_PER_PEER_MAX = 100  # of these
SEEN_GOALS_MAX = 10 * NODES_MAX  # the clocks for which they wait, in all
ENDED_MAX = 4_096  # entries of the previous incarnation whose end the member record explains
CHANGES_PER_NODE_MAX = 32  # state changes of a node that are stored with their evidence
CHANGES_PER_NODE_MIN = 4  # the minimum in large clusters, where the total is bounded by:
CHANGES_MAX = 32_768
QUARANTINE = 60.0  # seconds
KEY_BYTES = 32  # of a cluster key
FINGERPRINT_CHARACTERS = 16
KEYS_INSTALLED_MAX = 8  # cluster keys at a time
KEYS_REMOVED_MAX = 256
KEYS_HELD_MAX = 16  # the installed ones, those of the key file, and none
FIRST_WAIT = 1.5  # seconds for which a query waits for a new view of another datacenter
NEAREST = 3  # datacenters for failover, unless they are configured
WITNESSES = 3  # peers that are probed at a time about silent nodes

assert CHUNK_BYTES_MAX + BODY_BYTES_MAX + OWNER_BYTES_MAX + ACTOR_BYTES_MAX < MESSAGE_BYTES_MAX
assert SEGMENT_BYTES_MAX < MESSAGE_BYTES_MAX
assert 2 * RING_STEPS_MIN < PEER_RINGS_STEPS_MAX  # a cluster of three keeps whole rings
assert NODES_MAX * SHORT_RING_BYTES <= PEER_RINGS_BYTES_MAX
assert 4 * NAME_BYTES_MAX + 2 * ENDPOINT_BYTES_MAX + 100 < REASON_BYTES_MAX
assert (ENTRIES_PER_NODE_MAX + NODES_MAX) * LIVE_RUN_BYTES < MESSAGE_BYTES_MAX
assert NODES_MAX * (NAME_BYTES_MAX + ENDPOINT_BYTES_MAX + 52) < MESSAGE_BYTES_MAX


@dataclass(frozen=True, slots=True)
class Budgets:
    """The resources that other nodes may use, as set in `[limits]`.

    An agent that has the cluster key may still be hostile, or broken. Each budget has a defined
    outcome when it is exceeded, which a counter shows.

    - `reported_nodes`: nodes that are known only by the reports of other nodes. Further ones wait
      until one of these has made contact, or is silent for `down_after` and dropped.
    - `node_entries`, `node_bytes`: the entries of one node, and their size. A node that would have
      more is quarantined: its entries stay as they are, and its changes are ignored. After
      `QUARANTINE` seconds they are fetched again, by a scan: its changes would still be too many.
    - `memory`: the size of the entries of all other nodes together. A node may grow to half of what
      the rest leaves free, else it is quarantined. But each may have one part in `NODES_MAX`, so
      that large nodes cannot get small ones quarantined.
    - `node_messages`: messages of one node in a second, on average. Further ones are dropped before
      they are decoded; the sync fetches what is missing.
    """

    reported_nodes: int = 64
    node_entries: int = ENTRIES_PER_NODE_MAX
    node_bytes: int = 256 * 1024 * 1024
    memory: int = 512 * 1024 * 1024
    node_messages: int = 2_000


DEFAULT_BUDGETS = Budgets()
