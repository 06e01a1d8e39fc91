"""The bootstrap configuration, which tells gRPC where the door is. Pure."""

import json

from discoagent import endpoints


def bootstrap(listen: str) -> str:
    """Return one line of JSON for a door at this address. It has no spaces, for shells' sake."""
    host, port = endpoints.parse(listen, any_port=True, port_max=65_535)
    if endpoints.is_wildcard(host):
        host = "127.0.0.1"  # the door accepts IPv4 on [::], too
    server = {
        "server_uri": str(endpoints.Endpoint(host, port)),
        "channel_creds": [{"type": "insecure"}],
        "server_features": ["xds_v3"],
    }
    node = {"id": "discoagent", "locality": {}}  # grpc-js fails without either
    return json.dumps({"xds_servers": [server], "node": node}, separators=(",", ":"))
