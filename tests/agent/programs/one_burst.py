"""An agent whose paces allow one burst, and never recover. It logs when a pace is used up."""

import logging

from discoagent.agent.command import main
from discoagent.agent.stored import persistence
from tests.waiting import DEADLINE

USED_UP = "the burst is used up"

if __name__ == "__main__":
    delay = persistence.CommitPace.delay

    def logged_delay(pace, now):
        if (seconds := delay(pace, now)) > DEADLINE:
            logging.getLogger("discoagent").info(USED_UP)
        return seconds

    persistence.CommitPace.delay = logged_delay
    persistence.COMMIT_BURST, persistence.COMMIT_INTERVAL = 40, 20 * DEADLINE
    persistence.WRITE_AFTER = 0.01
    main()
