"""The HTTP door with low limits for clients that do not read, so that a test reaches them soon."""

import os

from discoagent.doors.http import long_answers, presence, server, streams
from discoagent.doors.http.__main__ import main
from discoagent.phoenix import outbox
from tests.doors.http.small_buffers import listen_with_small_buffers

if __name__ == "__main__":
    long_answers.UNREAD_BYTES_MAX = 1_200_000
    long_answers.READ_SECONDS = float(os.environ.get("READ_SECONDS", "1"))
    streams.BEHIND_BYTES_MAX = 64 * 1024
    streams.BEHIND_SECONDS_MAX = 0.05
    outbox.UNSENT_BYTES_MAX = 64 * 1024
    presence.SERVER_METAS_MAX = 2
    server._listen = listen_with_small_buffers
    main()
