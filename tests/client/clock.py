"""A clock that a test can advance. It replaces `time` in a module of the client."""

import time


class Clock:
    """The monotonic time, plus `offset` seconds."""

    offset = 0

    def monotonic(self):
        return time.monotonic() + self.offset
