"""The HTTP door, which answers a change only when its own list shows it."""

from discoagent.doors.http import registrations
from discoagent.doors.http.__main__ import main
from tests.waiting import DEADLINE

if __name__ == "__main__":
    registrations.SHOWN_SECONDS = 10 * DEADLINE
    main()
