"""An agent whose lasting file stays partial. Answers wait for syncs, and retries are prompt."""

from discoagent.agent.command import main
from discoagent.agent.stored import fsyncs
from tests.waiting import DEADLINE

if __name__ == "__main__":
    fsyncs.PATIENCE, fsyncs.RETRY_SECONDS = 2 * DEADLINE, 0.2
    fsyncs.SOON_SECONDS = 10 * DEADLINE  # also the least delay of the new file
    main()
