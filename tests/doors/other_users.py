"""Requests to the HTTP door as other users, for tests that run as root."""

import http.client
import json
import os
from contextlib import closing, contextmanager

from tests.waiting import DEADLINE

HANDSHAKE = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "Sec-WebSocket-Key": "AAAAAAAAAAAAAAAAAAAAAA==",
}
BROADCAST = ("POST", "/v1/broadcast", {"topic": "room", "event": "said"}, {})
# Each request for broadcasts or presence: method, path, body and headers.
PRIVATE = [
    BROADCAST,
    ("GET", "/v1/listen?topic=room", None, {}),
    ("GET", "/v1/presence", None, {}),
    ("HEAD", "/v1/presence?topic=room", None, {}),
    ("GET", "/v1/presence?topic=room&dc=dc1", None, {}),
    ("GET", "/v1/socket/websocket?vsn=2.0.0", None, HANDSHAKE),
]
SERVED, REFUSED = [204, 200, 200, 200, 200, 101], [403] * len(PRIVATE)


@contextmanager
def sockets_of(uid):
    """Let the sockets that this block opens belong to a user."""
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)


@contextmanager
def sent(uid, port, method, path, *rest):
    """Send a request as a user, and yield its connection. `rest`: the body, and the headers."""
    body, headers = (*rest, None, None)[:2]
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE)) as connection:
        with sockets_of(uid):
            connection.connect()
        connection.request(method, path, body and json.dumps(body), headers or {})
        yield connection


def status_for(uid, port, *request):
    """Make a request as a user, and return its status."""
    with sent(uid, port, *request) as connection, connection.getresponse() as response:
        return response.status


def private_statuses(uid, port, headers=None):
    """Make the requests of `PRIVATE` as a user, with further headers."""
    return [status_for(uid, port, *it[:3], it[3] | (headers or {})) for it in PRIVATE]
