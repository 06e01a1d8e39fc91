"""An agent that trusts no user, and finds no user's groups while the file `CONFIG.hang` exists."""

import sys
import time
from pathlib import Path

from discoagent.agent.command import main
from discoagent.agent.host import access, user_names

looked_up = user_names._looked_up


def look_up_later(uid, gid):
    hang = Path(sys.argv[sys.argv.index("--config") + 1] + ".hang")
    while hang.exists():
        time.sleep(0.01)
    return looked_up(uid, gid)


if __name__ == "__main__":
    user_names._looked_up = look_up_later
    access.Privileges.is_trusted = lambda *_: False
    main()
