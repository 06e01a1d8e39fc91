"""An agent whose host gets another address.

At first it advertises ::1, where an agent that is bound to 0.0.0.0 is not reached.
"""

from discoagent import endpoints
from discoagent.agent.command import main
from discoagent.endpoints import Endpoint
from discoagent.system import network

HOSTS = iter(["::1"])


async def advertised(bind: Endpoint, *_: object) -> Endpoint:
    """Return the next address; the second one counts as one of a network."""
    host = next(HOSTS, "127.0.0.1")
    if host == "127.0.0.1":
        vars(endpoints)["is_loopback"] = lambda _: False
    return Endpoint(host, bind.port)


if __name__ == "__main__":
    vars(network)["advertised"] = advertised
    main()
