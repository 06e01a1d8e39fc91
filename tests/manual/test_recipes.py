"""The recipes for a database's primary and a webhook, as they are printed."""

import http.server
import os
import shutil
import threading

import pytest

from discoagent import Check, Disco
from tests.agent.harness import Cluster
from tests.lab.documented import block
from tests.manual.documents import MANUAL
from tests.processes import Running, write_discoctl
from tests.waiting import DEADLINE, wait_until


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


def test_the_tags_of_a_database_follow_its_role(cluster, tmp_path, path):
    answer = tmp_path / "answer"
    answer.write_text("t")
    write_program(tmp_path / "psql", f"cat '{answer}'")
    write_program(
        tmp_path / "db-role", block(MANUAL / "checks.md", "Find the primary of a database")
    )
    check = Check.exec(["env", f"PATH={path}", "db-role"], interval="100ms", timeout=DEADLINE)
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        disco.register("db", port=5432, check=check)

        def tags():
            return [list(it.tags) for it in disco.list("db")]

        assert wait_until(tags) == [["replica"]]
        answer.write_text("f")
        wait_until(lambda: tags() == [["primary"]])
        answer.unlink()
        wait_until(lambda: not tags())

        changes = [it.instance.tags for it in disco.history(service="db") if it.cause == "updated"]
        assert list(map(list, changes)) == [["replica"], ["primary"]]  # not one for each run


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
