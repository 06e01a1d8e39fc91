"""An agent that batches presence as in a large cluster, once three peers have changed theirs."""

from discoagent.agent.command import main
from discoagent.agent.events import resume
from discoagent.core import batching
from tests.waiting import DEADLINE

LONG = 20 * DEADLINE


def run():
    batching.PUSHES_PER_SECOND = 1 / LONG
    batching.BUSY_SECONDS = resume.REACH_SECONDS = LONG
    main()


if __name__ == "__main__":
    run()
