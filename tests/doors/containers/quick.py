"""`discoagent-containers` with short waits."""

import os

from discoagent.doors.containers import reconciler, registrar
from discoagent.doors.containers.__main__ import main

if __name__ == "__main__":
    reconciler.ROUND_SECONDS = float(os.environ.get("DISCO_TEST_ROUND_SECONDS", "0.05"))
    reconciler.RETRY_SECONDS = 0.05
    registrar.NOTICE_SECONDS = 0.2
    main()
