"""The xDS door with other constants, and with one address of loopback that may not ask."""

import sys
from ast import literal_eval
from importlib import import_module

from discoagent.doors.xds import server
from discoagent.doors.xds.__main__ import main

if __name__ == "__main__":
    for path, value in literal_eval(sys.argv.pop(1)).items():
        name, _, constant = path.rpartition(".")
        module = import_module(f".{name}", "discoagent.doors.xds")
        assert hasattr(module, constant)
        setattr(module, constant, value)
    server.may_ask = lambda _: lambda host: host != "127.0.0.66"
    main()
