"""An agent that reports a stall after two and a half intervals between Hellos."""

from discoagent.agent.command import main
from discoagent.agent.peers import stalls
from discoagent.core.greeter import GREETING_TIMEOUT

STALL_SECONDS = 2.5 * GREETING_TIMEOUT

if __name__ == "__main__":
    stalls.STALL_SECONDS = STALL_SECONDS
    main()
