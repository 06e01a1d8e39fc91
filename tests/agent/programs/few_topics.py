"""An agent that allows a user only a few topics of each kind."""

from discoagent.agent import multiplexing
from discoagent.agent.command import main
from discoagent.agent.events import idle_watches, watches
from discoagent.broadcast import listeners

STREAMS, SUBSCRIBED, ORDINARY = 4, 5, 3

if __name__ == "__main__":
    multiplexing.MULTIPLEXED_PER_USER_MAX = STREAMS
    idle_watches.IDLE_WATCHES_PER_USER_MAX = listeners.SUBSCRIBED_PER_USER_MAX = SUBSCRIBED
    watches.TOPIC_WATCHES_PER_USER_MAX = listeners.LISTENERS_PER_USER_MAX = ORDINARY
    main()
