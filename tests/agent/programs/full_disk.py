"""An agent whose state directory is on a full disk.

The disk is mounted for this process alone, and gone with it (root).
"""

import os
import sys
from pathlib import Path

MOUNTED = """
mount -t tmpfs -o size=64k,mode=700 none "$0"
cat /dev/zero > "$0"/filler 2> /dev/null || true
"""


def run_on(mounting: str) -> None:
    """Become the agent, after shell commands that mount a disk at its state directory, `$0`."""
    flags = sys.argv[1:]
    directory = Path(flags[flags.index("--state-dir") + 1])
    directory.mkdir(mode=0o700, exist_ok=True)
    daemon = [sys.executable, "-m", "discoagent.agent", *flags]
    script = f'set -e\n{mounting}\nexec "$@"'
    os.execvp("unshare", ["unshare", "--mount", "sh", "-c", script, str(directory), *daemon])


if __name__ == "__main__":
    run_on(MOUNTED)
