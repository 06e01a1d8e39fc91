"""An agent in a user namespace, in which its user has the uid 1234."""

import os
import sys

if __name__ == "__main__":
    agent = [sys.executable, "-m", "discoagent.agent", *sys.argv[1:]]
    os.execvp("unshare", ["unshare", "--map-user=1234", "--map-group=1234", *agent])
