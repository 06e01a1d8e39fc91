"""An agent of a later version, whose Hello has today's format and offers wire versions 2 to 3."""

from discoagent.agent.command import main
from discoagent.core import greeter, handshake

if __name__ == "__main__":
    vars(greeter)["WIRE"] = vars(handshake)["WIRE"] = (2, 3)
    main()
