"""The bounds of the xDS door, and the error that ends a stream."""

from enum import IntEnum

REQUEST_BYTES_MAX = 4 << 20
NAMES_MAX = 20_000  # of one request
NAME_CHARACTERS_MAX = 512

STREAMS_MAX = 20_000
CONNECTION_STREAMS_MAX = 2_000  # a gRPC process may open one stream for each target
ALL_NAMES_BYTES_MAX = 128 << 20  # of all streams together
LABEL_BYTES = 512  # what each label of a name counts there, in addition to the name's length
UNFINISHED_BYTES_MAX = 64 << 20  # of all requests that have arrived in part
UNSENT_BYTES_MAX = 64 << 20  # of all responses; further ones wait
UNREAD_SECONDS = 2.0  # for a client to read its responses, while further ones wait
IDLE_SECONDS = 10.0  # for a connection without a stream
CACHED_BYTES_MAX = 64 << 20  # of the lists of endpoints


class Status(IntEnum):
    """The status codes of gRPC that the door uses."""

    OK = 0
    INVALID_ARGUMENT = 3
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    UNIMPLEMENTED = 12


class StreamError(Exception):
    """A stream must end with this status. The client gets the text, and the log the remedy too."""

    def __init__(self, status: Status, text: str, remedy: str) -> None:
        super().__init__(text)
        self.status, self.text, self.remedy = status, text, remedy


def invalid(text: str) -> StreamError:
    """Return the error for a request that the door cannot accept."""
    return StreamError(Status.INVALID_ARGUMENT, text, "correct that client")


def exhausted(limit: str, remedy: str = "`ss -tnp` shows the door's clients") -> StreamError:
    """Return the error for a limit that has been reached."""
    return StreamError(Status.RESOURCE_EXHAUSTED, f"the door is at its limit of {limit}", remedy)
