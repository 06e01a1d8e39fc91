"""An agent whose lasting file stays partial. Answers wait for syncs, and retries are prompt."""

from discoagent.agent.command import main
from discoagent.agent.stored import syncs
from tests.waiting import DEADLINE

if __name__ == "__main__":
    syncs.PATIENCE, syncs.RETRY_SECONDS = 2 * DEADLINE, 0.2
    syncs.SOON_SECONDS = 10 * DEADLINE  # also the least delay of the new file
    main()
