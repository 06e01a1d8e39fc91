"""An agent for which each of its incarnations has run for a long time."""

from discoagent.agent import supervisor
from discoagent.agent.command import main

if __name__ == "__main__":
    supervisor.RISES_SECONDS = 0.0
    main()
