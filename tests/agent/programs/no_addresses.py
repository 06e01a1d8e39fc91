"""An agent that never learns from where a connection came, as if each had ended before its turn."""

from discoagent.agent.command import main
from discoagent.mesh import quotas

if __name__ == "__main__":
    quotas.peer_of = lambda *_: None
    main()
