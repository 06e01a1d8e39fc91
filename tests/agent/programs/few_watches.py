"""An agent that allows a user only a few watches of services, or of several topics."""

from discoagent.agent.command import main
from discoagent.agent.events import watches

WATCHES_PER_USER = 5

if __name__ == "__main__":
    watches.WATCHES_PER_USER_MAX = WATCHES_PER_USER
    main()
