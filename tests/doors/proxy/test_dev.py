"""`discoctl dev --proxy`."""

import os
import signal
import socket
import sys
from contextlib import closing

import pytest

from tests.cli.ctl import ctl
from tests.doors.proxy.world import Caller, need_haproxy
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import wait_until

pytestmark = pytest.mark.doors

CALL = """
import http.client, sys
link = http.client.HTTPConnection("127.0.0.1", int(sys.argv[1]))
link.request("GET", "/api/")
print(link.getresponse().read().decode())
"""


@pytest.fixture(autouse=True)
def haproxy():
    need_haproxy()


def is_closed(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


def test_the_first_call_of_a_command_is_answered(tmp_path):
    """An ordinary user has no sbin in the PATH. The directory's path has a space."""
    port = str(free_port())
    (scratch := tmp_path / "a b").mkdir()
    path = os.pathsep.join(
        it for it in os.environ["PATH"].split(os.pathsep) if "/usr/sbin" not in it
    )
    words = ("dev", "1", "--demo", "--proxy-port", port, "--", sys.executable, "-c", CALL, port)

    done = ctl(*words, env={"PATH": path, "TMPDIR": str(scratch)})

    assert (done.code, done.out.strip(), done.err) == (0, "api v1 on dev-1", "")
    assert is_closed(int(port))


def test_nothing_outlasts_a_kill():
    port = free_port()
    with Running(
        [sys.executable, "-m", "discoagent.cli", "dev", "1", f"--proxy-port={port}"]
    ) as dev:
        dev.line(f"^curl http://web.localhost:{port}/$")
        with closing(Caller(port)) as caller:
            assert caller.call("web").text.startswith("web v")

        dev.signal(signal.SIGKILL)

        wait_until(lambda: is_closed(port))


def test_a_taken_port_is_not_replaced_by_another():
    with socket.create_server(("127.0.0.1", port := free_port())):
        done = ctl("dev", "1", "--proxy-port", str(port), "--", "true")

    assert done.code == 2
    assert f"another program listens on 127.0.0.1:{port}" in done.err
