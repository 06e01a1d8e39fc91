"""An agent that is not ready until it reaches a peer, however long that takes."""

from discoagent.agent.command import main
from discoagent.agent.peers import discovery

if __name__ == "__main__":
    discovery.ALONE_AFTER = 3600
    main()
