"""The HTTP door whose remote blocking queries only a watch or a poll wakes, with few watches."""

from discoagent.doors.http.__main__ import main
from discoagent.doors.http.consul import remote, remote_changes

if __name__ == "__main__":
    remote.RECHECK_SECONDS = remote_changes.RETRY_SECONDS = 600
    remote_changes.SERVICE_WATCHES_MAX = 3
    main()
