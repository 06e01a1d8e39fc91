"""The DNS door with low limits, and with one address of loopback that may not ask."""

from discoagent.doors.dns import reports, responder, server
from discoagent.doors.dns.__main__ import main

if __name__ == "__main__":
    responder.TCP_BYTES = 512
    reports.DROPS_SECONDS = 0.05
    server.RECEIVE_BUFFER_BYTES = 4_096
    server.may_ask = lambda _: lambda host: host != "127.0.0.66"
    main()
