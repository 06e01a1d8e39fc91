"""The bounds and the timers of broadcasts. Times are in seconds."""

MIB = 1024 * 1024

RING_BYTES, RING_SECONDS = 16 * MIB, 30.0
MESSAGE_OVERHEAD = 256  # bytes that a message counts beyond its size, in the ring and for its user
BODY_BYTES_MAX = 40 * 1024  # a payload of short floats is 2.25 times as large in msgpack as in JSON
USER_BYTES_PER_SECOND = 4 * MIB  # also the burst
WAIT_MAX = 1.0  # for the answer to a user who sends faster

FILTER_BITS = 1_024
BATCH_BYTES = 64 * 1024  # a Batch of this size is full
ITEM_OVERHEAD = 64  # bytes that a message counts there beyond its topic and body
BATCH_MESSAGES_MAX = BATCH_BYTES // ITEM_OVERHEAD
BATCH_FRAME_BYTES_MAX = 192 * 1024  # a full one, with a largest message and all losses
SCAN_MAX = 4_096  # messages of the ring that one step looks at

HOLD, REPEAT, SILENCE = 5.0, 6.0, 10.0  # from the first Fetch that has no answer
REPEAT_INTERVAL = 2.0  # between two further repetitions
FETCHES_BEFORE_ALL = 3
CLEAR_INTERVAL = 10.0
LAST_GRACE = 0.2  # for the last Batch of a node that is gone, which comes over another connection
ASKER_LIFE = 15.0  # a node that has fetched within this time gets a last Batch
CURSOR_LIFE = 2 * RING_SECONDS
FORGOTTEN_MAX = 1_024  # senders that were forgotten, and whose return is awaited
DRIFT = 0.001  # the part by which the clock of another host may run faster

LISTENERS_MAX, LISTENERS_PER_USER_MAX = 100_000, 50_000
# Beside those, the listeners of multiplexed streams. Two users can resume in any order.
SUBSCRIBED_MAX, SUBSCRIBED_PER_USER_MAX = 400_000, 125_000
TOPICS_MAX = 500_000  # in all listeners; equal listeners of a user count once
QUEUE_BYTES, QUEUES_BYTES = 8 * MIB, 64 * MIB

REST_BYTES, RESTS_BYTES = MIB, 16 * MIB  # the last rows at a stop: of one listener, and of all
STAND_IN_LIFE = 30.0  # the time from a start in which listeners can resume
CHECK_LATEST = 10.0  # the time from a start after which the peers are compared with the pause
