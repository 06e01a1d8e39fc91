"""An agent with low limits and two faults.

`topics` raises an exception, and no entry can be restored. Its troubles are an hour older once the
file `later` exists beside its socket.
"""

import sys
import time
from pathlib import Path

from discoagent.agent.command import main
from discoagent.agent.events import watches
from discoagent.agent.health import checker
from discoagent.agent.reads import Reads
from discoagent.agent.recovery import restore
from discoagent.agent.registry import quotas
from discoagent.api import protocol
from discoagent.errors import DiscoError
from discoagent.system.troubles import Troubles

ENTRIES, SECRET = 4, "only-for-friends"


def fail(*_):
    raise KeyError(SECRET)


def lack_files(*_):
    raise DiscoError("no file descriptor is left")


if __name__ == "__main__":
    later = Path(sys.argv[sys.argv.index("--socket") + 1]).with_name("later")
    Troubles.__init__.__kwdefaults__["now"] = lambda: time.monotonic() + 3_600 * later.exists()
    quotas.ENTRIES_PER_USER_MAX, watches.WATCHES_PER_USER_MAX = ENTRIES, 1
    vars(protocol).update(WATCH_CREDIT=1, WATCH_PENDING_MAX=2, CONNECTIONS_MAX=8)
    checker.LANES["exec"], checker.STARVED_SECONDS = 1, 0.1
    Reads._topics, restore._bound = fail, lack_files
    main()
