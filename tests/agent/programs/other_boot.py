"""An agent that takes the id of its host's boot from the file `boot` beside its socket."""

import sys
from pathlib import Path

from discoagent.agent.command import main
from discoagent.agent.host import credentials

if __name__ == "__main__":
    boot = Path(sys.argv[sys.argv.index("--socket") + 1]).with_name("boot").read_text()
    credentials.boot_id = lambda: boot
    main()
