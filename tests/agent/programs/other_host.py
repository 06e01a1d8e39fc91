"""An agent whose host has the name of its node, and the boot id in the file `boot`."""

import socket
import sys
from pathlib import Path

from discoagent.agent.command import main
from discoagent.agent.host import credentials

if __name__ == "__main__":
    directory = Path(sys.argv[sys.argv.index("--socket") + 1]).parent
    boot = (directory / "boot").read_text()
    credentials.boot_id = lambda: boot
    socket.gethostname = lambda: sys.argv[sys.argv.index("--node") + 1]
    main()
