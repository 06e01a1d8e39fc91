"""A `discoctl` whose `run --drain` gives its registration enough time.

The agent shows the instance before the wrapper has read the answer. At a SIGTERM, the wrapper waits
only 250 ms for that answer, which a busy machine exceeds.
"""

import sys

from discoagent.cli import main
from discoagent.cli.commands import register

ARGV = (sys.executable, "-P", __file__)
PATIENCE_SECONDS = 10.0

if __name__ == "__main__":
    vars(register)["UNDER_WAY_SECONDS"] = PATIENCE_SECONDS
    main(prog_name="discoctl")
