"""The OpenAPI document of `discoagent-http`, which `tests.tools.manual_pages` writes.

`components.py` has the schemas, mostly those of `discoctl`, and `routes.py` the operations.
"""

from discoagent import __version__
from tests.tools.openapi import components, routes

DESCRIPTION = (
    "The own routes of `discoagent-http`, without those of Consul's API. `http.md` explains them. "
    "Later releases may add fields. Every GET route also accepts HEAD, except the event streams "
    "and the WebSocket. Those need a client for Server-Sent Events or WebSockets."
)
TOKEN = "The token of `http.token_file`, or that of `http.read_token_file` for queries."


def document():
    """Return the document."""
    paths = {}
    for route in routes.ROUTES:
        method, path = route.request.split()
        paths.setdefault(path, {})[method.lower()] = route.operation()
    return {
        "openapi": "3.1.0",
        "info": {"title": "discoagent", "version": __version__, "description": DESCRIPTION},
        "servers": [{"url": "http://127.0.0.1:8500"}],
        "security": [{}, {"token": []}],
        "paths": paths,
        "components": {
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "description": TOKEN}
            },
            "headers": {"Stale": routes.STALE},
            "responses": routes.error_responses(),
            "schemas": components.used_by([paths, routes.error_responses(), routes.EVENTS]),
        },
    }
