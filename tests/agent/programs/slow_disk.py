"""An agent whose disk takes longer for each change than answers wait."""

import time

from discoagent.agent.command import main
from discoagent.agent.stored import persistence
from discoagent.store.database import Database
from discoagent.store.ledger import Ledger

write = Database.write


def write_slowly(database, batch):
    time.sleep(0.2)
    write(database, batch)


if __name__ == "__main__":
    persistence.PATIENCE = 0.01
    Ledger.append = lambda *_, **__: False
    Database.write = write_slowly
    main()
