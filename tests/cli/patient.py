"""An agent that gives a wrapper enough time: `python -m tests.cli.patient FLAGS...`.

An agent gives a running wrapper 25 ms to report the end of its process, which a busy machine
exceeds.
"""

from discoagent.agent.command import main
from discoagent.agent.host import lifetimes

PATIENCE_SECONDS = 10.0

if __name__ == "__main__":
    vars(lifetimes)["WRAPPER_PATIENCE"] = PATIENCE_SECONDS
    main()
