"""An agent whose command in `join` has a second, and runs again after a twentieth of one."""

from discoagent.agent.command import main
from discoagent.agent.health import process_reaper
from discoagent.agent.join import listing

if __name__ == "__main__":
    listing.TIMEOUT = 1.0
    listing.FIRST_PAUSE = listing.LONGEST_PAUSE = 0.05
    process_reaper.LOOK_INTERVAL = 0.02
    main()
