"""An agent to which the modes of files apply, even if it runs as root.

Like `other_boot`, it takes the id of its host's boot from the file `boot` beside its socket.
"""

import os
import sys

if __name__ == "__main__":
    agent = [sys.executable, "-m", "tests.agent.programs.other_boot", *sys.argv[1:]]
    if os.geteuid() == 0:
        agent = ["setpriv", "--bounding-set=-dac_override,-dac_read_search", *agent]
    os.execvp(agent[0], agent)
