"""The recipes for a database's primary and a webhook, as they are printed."""

import http.server
import os
import shutil
import socket
import threading
from contextlib import ExitStack

import pytest

from discoagent import Check, Disco
from discoagent.endpoints import host_of
from tests.agent.harness import Cluster
from tests.lab.documented import block
from tests.manual.documents import MANUAL
from tests.processes import Running, write_discoctl
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def cluster():
    with Cluster("a", "b") as running:
        yield running


@pytest.fixture
def path(tmp_path):
    """Return a PATH that begins with `discoctl`, and with the programs that a test adds."""
    write_discoctl(tmp_path)
    return f"{tmp_path}:{os.defpath}"


def write_program(file, text):
    file.write_text(text if text.startswith("#!") else f"#!/bin/sh\n{text}\n")
    file.chmod(0o755)


def test_the_primary_outlasts_its_agent_and_follows_a_failover(tmp_path):
    script = block(MANUAL / "checks.md", "Find the primary of a database")
    write_program(tmp_path / "db-is-primary", script)
    write_program(tmp_path / "psql", 'cat "$ANSWER"')
    with (
        Cluster("a", "b", settings={"timing.restart_grace": "5s"}) as cluster,
        ExitStack() as stack,
    ):
        for node, answer in {"a": "t", "b": "f"}.items():
            (tmp_path / node).write_text(answer)
            variables = f"PATH={tmp_path}:{os.defpath}", f"ANSWER={tmp_path / node}"
            check = Check.exec(
                ["env", *variables, "db-is-primary"], interval="1s", timeout=DEADLINE
            )
            address = host_of(cluster[node].bind)
            port = stack.enter_context(socket.create_server((address, 0))).getsockname()[1]
            with Disco(cluster[node].socket, timeout=DEADLINE) as disco:
                disco.register("db-primary", port=port, check=check, static=True)
        caller = stack.enter_context(Disco(cluster["a"].socket, timeout=DEADLINE))

        def primaries():
            return [it.node for it in caller.list("db-primary")]

        assert wait_until(primaries) == ["b"]
        beat = caller.why("b")["evidence"]["beat"]
        wait_until(lambda: caller.why("b")["evidence"]["beat"] > beat)  # which proves its address
        cluster["b"].stop()
        wait_until(lambda: [it.state for it in caller.members() if it.node == "b"] == ["down"])
        assert primaries() == ["b"]

        (tmp_path / "a").write_text("f")
        wait_until(lambda: primaries() == ["a"])


@pytest.mark.skipif(not shutil.which("curl", path=os.defpath), reason="missing: curl")
def test_the_webhook_is_called_when_the_last_instance_goes(cluster, path):
    script = block(MANUAL / "services.md", "Call a webhook when a service is down")
    posts = []

    class Hook(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            text = self.rfile.read(int(self.headers["Content-Length"]))
            posts.append((text, len(disco.list("web"))))
            self.send_response(204)
            self.end_headers()

    with (
        http.server.HTTPServer(("127.0.0.1", 0), Hook) as server,
        Disco(cluster["a"].socket, timeout=DEADLINE) as disco,
    ):
        serving = threading.Thread(target=server.serve_forever, args=[0.05])
        serving.start()
        url = f"http://127.0.0.1:{server.server_port}/"
        variables = {"PATH": path, "DISCO_SOCKET": cluster["a"].socket, "WEBHOOK": url}
        # The handler's last command shows that it has run.
        script = "exec " + script.rstrip().removesuffix("'") + "; echo handled'"
        first, second = (disco.register("web", port=port) for port in (80, 81))
        try:
            with Running(["sh", "-c", script], variables) as watch:
                for runs, change in enumerate((first.close, second.close, None), 1):
                    wait_until(lambda runs=runs: watch.lines.count("handled") == runs)
                    if change:
                        change()
        finally:
            server.shutdown()
            serving.join()

    assert posts == [(b"web has no usable instance", 0)]
