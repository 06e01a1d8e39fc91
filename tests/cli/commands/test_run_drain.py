"""The end of `run` during its drain."""

import signal
import subprocess
import sys

from discoagent.errors import AgentUnavailable
from tests.cli.ctl import ANSWER_SECONDS, environment, remark
from tests.client.stub import Stub, friendly

# `discoctl`, whose exit is so slow that each of its threads gets to its end.
LINGERS = """
import threading
from discoagent.cli import app
def leave_late(code, leave=app.leave):
    for thread in set(threading.enumerate()) - {threading.current_thread()}:
        thread.join()
    leave(code)
app.leave = leave_late
app.main()
"""


def test_a_command_that_ends_between_two_attempts_causes_no_warning(stub_socket):
    def stopping(operation, number, arguments):
        if operation == "drain":
            return [(number, 1, AgentUnavailable("stopping").to_json())]
        return friendly(operation, number, arguments)

    argv = [sys.executable, "-c", LINGERS, "run", "web", "--drain", "10m", "--", "sleep", "600"]
    with (
        Stub(stub_socket, stopping) as stub,
        subprocess.Popen(argv, env=environment(), stderr=subprocess.PIPE, text=True) as run,
    ):
        try:
            stub.wait_for("hello", 2)  # the second is of the keeper, which follows the registration
            run.send_signal(signal.SIGTERM)
            assert "not drained yet, retrying" in remark(run)
            run.send_signal(signal.SIGTERM)

            assert remark(run) == ""
            assert run.wait(ANSWER_SECONDS) == 128 + signal.SIGTERM
        finally:
            run.kill()
