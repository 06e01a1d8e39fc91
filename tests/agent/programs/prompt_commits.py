"""An agent that never paces its commits, keeps few events in memory, and waits briefly at a stop.

While the file `no-thread` exists beside its socket, the thread for fsync cannot start. While
`no-descriptor` exists, that thread cannot open a file.
"""

import errno
import os
import sys
import threading
from pathlib import Path

from discoagent.agent import supervisor
from discoagent.agent.command import main
from discoagent.agent.events import event_log
from discoagent.agent.stored import persistence
from discoagent.store import store
from tests.shortages import NO_DESCRIPTOR, NO_THREAD

EVENTS_KEPT = 5

if __name__ == "__main__":
    directory = Path(sys.argv[sys.argv.index("--socket") + 1]).parent
    start, open_file = threading.Thread.start, os.open

    def start_if_allowed(thread):
        if thread.name == "fsync" and (directory / "no-thread").exists():
            raise RuntimeError(NO_THREAD)
        start(thread)

    def open_if_allowed(*arguments, **options):
        if threading.current_thread().name == "fsync" and (directory / "no-descriptor").exists():
            raise OSError(errno.EMFILE, NO_DESCRIPTOR)
        return open_file(*arguments, **options)

    threading.Thread.start, os.open = start_if_allowed, open_if_allowed
    persistence.COMMIT_INTERVAL, persistence.WRITE_AFTER = 0.0, 0.01
    event_log.EVENTS_KEPT, supervisor.CLOSE_SECONDS = EVENTS_KEPT, 0.5
    store.LOOK_SECONDS = 1.0  # until it notices a removed database
    main()
