"""The xDS door with other constants, and with one address of loopback that may not ask."""

import sys
from ast import literal_eval

from discoagent.doors.xds import server
from discoagent.doors.xds.__main__ import main
from tests.agent.programs.with_constants import set_constants

if __name__ == "__main__":
    set_constants(literal_eval(sys.argv.pop(1)), "discoagent.doors.xds")
    server.may_ask = lambda _: lambda host: host != "127.0.0.66"
    main()
