"""An agent that waits briefly for its first overdue sync, and without end for a later one."""

from discoagent.agent.command import main
from discoagent.agent.stored import syncs
from tests.waiting import DEADLINE

if __name__ == "__main__":
    give_up = syncs.Syncs._give_up

    def give_up_once(self):
        syncs.PATIENCE = 20 * DEADLINE
        give_up(self)

    syncs.Syncs._give_up, syncs.PATIENCE = give_up_once, 0.05
    main()
