"""An agent that root starts as the user `STRANGER`, who can read this project wherever it is."""

import os
import sys

from tests.agent.users import STRANGER

if __name__ == "__main__":
    ids = [f"--reuid={STRANGER}", f"--regid={STRANGER}", "--clear-groups", "--pdeathsig=keep"]
    rights = ["--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    agent = [sys.executable, "-m", "discoagent.agent", *sys.argv[1:]]
    os.execvp("setpriv", ["setpriv", *ids, *rights, *agent])
