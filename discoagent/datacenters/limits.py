"""The times (in seconds) and sizes of the protocol between datacenters."""

from discoagent.core.limits import (
    ACTOR_BYTES_MAX,
    BODY_BYTES_MAX,
    OWNER_BYTES_MAX,
    WAN_FRAME_BYTES_MAX,
)

HOLD = 0.8  # for which an Ask waits for news; with the next tick that makes a second
ASK_AGAIN = 2.0  # without an answer
ASK_AGAIN_MAX = 3.5  # the same on a far link
ASKER_LIFE = 10.0  # after its last Ask
GATHER_FIRST = 0.25  # for the other sources of a new view, once one is fresh
GATHER_AGAIN = 1.0  # the same for a stale view: connections return at different times
OUTDATED = 30.0  # after which a position is given up that no steady source reaches
RESUME_WAIT = 15.0  # for the views of a watch that continues; its client keeps its rows meanwhile
SWEEP = 2.0  # between two looks for what has expired
TRANSFER_LIFE = 10.0  # of the pages of an answer, after one was last asked for
VIEW_LINGER = 600.0  # of an agent's view, after its last use
GATEWAY_LINGER = 60.0  # of a gateway's, whose askers have lingered already
DIRECTORY_LINGER = 60.0

FAR_ROUND_TRIP = 0.5  # a link with a longer one is far
ANSWER_WITHIN = 1.6  # the target for a round trip with a full answer; below `ASK_AGAIN`
SEND_MIN, SEND_MAX = 0.2, 0.6  # the bounds of the part of it that the answer's bytes may take
DATE_DELAY = 1.5  # that ticks and a gateway's hold may add to the age of a view
FIRST_WAIT_MAX = 3.0  # for the first page from a far datacenter
PAGE_WAIT = 4.0  # for each further page of a new view
WATCH_WAIT_MAX, QUERY_WAIT_MAX = 60.0, 600.0  # for all its pages

VIEWS_MAX = 1_024  # of an agent's clients
GATEWAY_VIEWS_MAX = 8_192  # that a gateway imports, and as many that it exports
WANTS_MAX = 2_048  # in one Ask, so also a gateway's views of one datacenter
NEW_WANTS_MAX = 128  # of these that one answer begins; the rest follows in the next ones
WANTS_HELD_MAX = 200_000  # in all waiting Asks on one hop
ASKERS_MAX = 8_192  # on one hop
EMPTY_VIEWS_KEPT = 128  # unused ones; so random names displace only each other
ENDED_MAX = 10_000  # remembered slices without entries, in one view
LOG_MIN, LOG_MAX = 256, 200_000  # steps in the log of a view
LOGS_SPARE_MAX = 32_768  # the sum of `LOG_MIN` over the views of a shelf; with more, each has less
TRANSFERS_MAX = 8  # deltas of several pages, in one view
TRANSFER_PAGES_SPARE = 512  # a view may have more such deltas while they total fewer pages
SLICE_ENTRIES = 1_000  # of a new view that are filled in or merged before other work may run
TICK_CLOCKS = 500  # slices that get only a new clock in one tick

PAGE_BYTES = 4 * 1024  # a page of this size is complete
PAGE_ROWS_MAX = 256 * 1024  # changes or steps that the decoder accepts in a page
WINDOW_MIN, WINDOW_MAX = 8 * 1024, 256 * 1024  # bytes of changes in one answer
WINDOW_FIRST = 32 * 1024
WINDOW_FIRST_FAR = 12 * 1024  # within TCP's initial congestion window
PACKED_HOST_BYTES_MAX = 80 * 1024  # the address and the labels of a node
ERROR_BYTES_MAX = 512
DATACENTER_BYTES_MAX = 63  # of its name, a DNS label
UPDATE_BYTES_MAX = 260  # without its changes

_STEP_BYTES_MAX = BODY_BYTES_MAX + OWNER_BYTES_MAX + ACTOR_BYTES_MAX + PACKED_HOST_BYTES_MAX + 1024
_PAGE_BYTES_MAX = PAGE_BYTES + _STEP_BYTES_MAX
# After the transfers' quarter of a window, each of three queues may exceed its share by a page.
_CHANGES_BYTES_MAX = max(WINDOW_MAX // 4 + 3 * _PAGE_BYTES_MAX, WINDOW_MAX + 2 * _PAGE_BYTES_MAX)
assert WANTS_MAX * UPDATE_BYTES_MAX + _CHANGES_BYTES_MAX < WAN_FRAME_BYTES_MAX
assert VIEWS_MAX <= WANTS_MAX
