"""The DNS door that renews the views of a failover often, and prints each time."""

from discoagent.doors import standby
from discoagent.doors.dns.__main__ import main

ask = standby.Standby._ask


async def told(self, service):
    print("warms", service, flush=True)
    await ask(self, service)


if __name__ == "__main__":
    standby.RENEW_SECONDS = 0.5
    standby.Standby._ask = told
    main()
