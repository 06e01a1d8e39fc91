"""As the first process of a container, `discoctl` gets only the signals that it handles."""

import os
import signal
import sys

import pytest

from tests.lab.engine import children, has_client
from tests.processes import Running
from tests.waiting import wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.root("namespaces")]

DISCOCTL = [
    "unshare",
    "--pid",
    "--mount-proc",
    "--kill-child",
    sys.executable,
    "-m",
    "discoagent.cli",
]


def stop(container, number):
    """Signal the first process from outside, as an engine does; return the exit code."""
    os.kill(*children(container), number)
    return container.code()


@pytest.mark.parametrize(
    ("command", "number"),
    [
        ("watch web", signal.SIGTERM),
        ("wait web", signal.SIGTERM),
        ("render {} -", signal.SIGTERM),
        ("render {} -", signal.SIGQUIT),
        ("watch web", signal.SIGHUP),
    ],
)
def test_a_signal_ends_a_command_that_waits(a, tmp_path, command, number):
    (template := tmp_path / "template").write_text("{{ service('web') }}")
    with Running([*DISCOCTL, "--socket", a.socket, *command.format(template).split()]) as container:
        wait_until(lambda: any(has_client(f"/proc/{it}") for it in children(container)))

        assert stop(container, number) == 128 + number


def test_listen_stops_its_command_first(a, disco):
    script = "trap 'echo stopped; exit' TERM; echo started; while :; do sleep 0.05; done"
    listen = ["listen", "news", "--", "sh", "-c", script]
    with Running([*DISCOCTL, "--socket", a.socket, *listen]) as container:
        container.line("listening on")
        disco.broadcast("news", "sent")
        container.line("^started$")

        assert stop(container, signal.SIGTERM) == 143
        assert "stopped" in container.lines
