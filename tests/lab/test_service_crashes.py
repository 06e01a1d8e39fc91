"""systemd restarts what has crashed, so only the journal shows it. It is judged like a log."""

from contextlib import ExitStack

import pytest

from tests.lab.booted import Booted
from tests.lab.waiting import until
from tests.processes import TRACEBACK

pytestmark = pytest.mark.lab


@pytest.mark.parametrize(
    ("command", "fault"), [("cat /log", "KeyError: 1"), ("exit 7", "status=7/")]
)
def test_a_crash_in_the_journal_fails_the_test(command, fault):
    with ExitStack() as stack:
        host = stack.enter_context(Booted({"/log": f"{TRACEBACK}:\nKeyError: 1\n"}))
        host.run("systemd-run", "--wait", "sh", "-c", command)
        until(lambda: fault in host.check("journalctl", "--no-pager"), "the line in the journal")

        with pytest.raises(AssertionError, match=fault):
            stack.close()
