"""An agent that waits briefly for its first overdue sync, and without end for a later one."""

from discoagent.agent.command import main
from discoagent.agent.stored import fsyncs
from tests.waiting import DEADLINE

if __name__ == "__main__":
    give_up = fsyncs.Fsyncs._give_up

    def give_up_once(self):
        fsyncs.PATIENCE = 20 * DEADLINE
        give_up(self)

    fsyncs.Fsyncs._give_up, fsyncs.PATIENCE = give_up_once, 0.05
    main()
