"""The `constants` of `start_agent` that several files of tests use."""

from discoagent.api.protocol import WATCH_CREDIT

# The agent is not ready until it reaches a peer, however long that takes.
NEVER_ALONE = {"agent.peers.discovery.ALONE_AFTER": 3600}

# Watches have small batches and short queues, so that few events fill them.
BATCH, QUEUE = 20, 400  # events
ROOM = WATCH_CREDIT * BATCH + QUEUE  # events for a watcher that does not read
SMALL_BATCHES = {"api.protocol.WATCH_BATCH_EVENTS": BATCH, "api.protocol.WATCH_PENDING_MAX": QUEUE}

# A user may have only a few topics of each kind.
STREAMS, SUBSCRIBED, ORDINARY = 4, 5, 3
FEW_TOPICS = {
    "agent.multiplexing.MULTIPLEXED_PER_USER_MAX": STREAMS,
    "agent.events.idle_watches.IDLE_WATCHES_PER_USER_MAX": SUBSCRIBED,
    "broadcast.listeners.SUBSCRIBED_PER_USER_MAX": SUBSCRIBED,
    "agent.events.watches.TOPIC_WATCHES_PER_USER_MAX": ORDINARY,
    "broadcast.listeners.LISTENERS_PER_USER_MAX": ORDINARY,
}
