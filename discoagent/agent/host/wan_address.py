"""What a start does if the host lacks the address of `gateway.listen`."""

from discoagent import endpoints
from discoagent.config.config import Config
from discoagent.system import network


async def check_wan_address(config: Config) -> list[str]:
    """Return a warning if the host lacks the IP address of `gateway.listen`.

    The gateway listens on it nevertheless, so a VPN that is down costs no local discovery.
    A host name must resolve to an address of this host, else this raises NoAddressError.
    """
    if config.gateway is None or config.gateway.listen is None:
        return []
    listen = endpoints.parse(config.gateway.listen, any_port=True, port_max=65_535)
    try:
        await network.listenable(listen, "gateway.listen")
    except network.NoAddressError as error:
        if not endpoints.is_literal(listen.host):
            raise
        remedy = "bring its interface up, or correct `gateway.listen` and restart the agent"
        return [f"{error}, so no other datacenter can read this gateway; {remedy}"]
    return []
