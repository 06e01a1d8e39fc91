"""The HTTP door with one stream, which has frequent comments and small socket buffers."""

from discoagent.doors.http import server, streams
from discoagent.doors.http.__main__ import main
from tests.doors.http.small_buffers import listen_with_small_buffers

if __name__ == "__main__":
    streams.STREAMS_MAX, streams.COMMENT_SECONDS = 1, 0.05
    server._listen = listen_with_small_buffers
    main()
