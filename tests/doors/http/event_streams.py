"""A client of the HTTP door's server-sent events."""

import http.client
import json
from collections.abc import Iterator
from typing import Any

from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE

STREAM_TYPE = "text/event-stream; charset=utf-8"
EVENT_SOURCE = {"Accept": "text/event-stream"}


class Stream:
    """The events of a request to `/v1/watch` or `/v1/listen`."""

    def __init__(self, door: HttpDoor, path: str = "/v1/watch", **headers: str) -> None:
        self.connection = http.client.HTTPConnection("127.0.0.1", door.port, timeout=DEADLINE)
        self.connection.request("GET", path, headers=headers)
        self.response = self.connection.getresponse()

    def __iter__(self) -> Iterator[tuple[str | None, str, Any]]:
        """Yield id, kind and value of each event; comments are left out."""
        fields: dict[str, str] = {}
        while line := self.response.readline():
            name, _, value = line.decode().rstrip("\n").partition(": ")
            if name:
                fields[name] = value
            elif "data" in fields:
                yield fields.get("id"), fields["event"], json.loads(fields["data"])
                fields = {}

    def next(self, kind: str) -> tuple[str | None, Any]:
        """Return the next event, which must be of this kind."""
        token, found, value = next(iter(self))
        assert found == kind == value["kind"], value
        return token, value

    def close(self) -> None:
        """Hang up."""
        self.response.close()
        self.connection.close()


def told_to_reconnect(door: HttpDoor, **headers: str) -> str:
    """Check that an EventSource gets a stream that ends; return its comment."""
    found = door.ask("/v1/watch", **EVENT_SOURCE, **headers)
    assert (found.status, found.headers["Content-Type"]) == (200, STREAM_TYPE)
    retry, comment = found.body.decode().removesuffix("\n\n").split("\n")
    assert retry == "retry: 1000"
    return comment
