"""The guide's FastAPI application and its test, as they are printed."""

import re
import signal
import subprocess
import sys

import pytest

from discoagent import Disco
from tests.agent.harness import start_agent
from tests.doors.programs import get
from tests.manual.documents import MANUAL
from tests.ports import free_port
from tests.processes import Running, clean_environment
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.doors

METRICS = 'import socket\nmetrics = socket.create_server(("127.0.0.1", 0))\n'


@pytest.fixture
def project(tmp_path):
    pytest.importorskip("fastapi")
    guide = (MANUAL / "python.md").read_text(encoding="utf-8")
    for name, source in re.findall(r"(?ms)^```py\n# (\w+[.]py)\n(.*?)^```", guide):
        (tmp_path / name).write_text(source)
    return tmp_path


@pytest.mark.parametrize("workers", ["1", "2"])
def test_the_lifespan_registers_beside_a_metrics_port(project, workers):
    port, app = free_port(), project / "app.py"
    app.write_text(app.read_text().replace("8000", str(port)) + METRICS)
    uvicorn = [sys.executable, "-m", "uvicorn", "app:app", "--app-dir", str(project)]
    uvicorn += ["--host", "127.0.0.1", "--port", str(port), "--workers", workers]
    with (
        start_agent(project) as agent,
        Disco(agent.socket) as disco,
        Running(uvicorn, {"DISCO_SOCKET": agent.socket}) as server,
    ):
        try:
            disco.register("db", port=5432)
            disco.wait("shop", timeout=DEADLINE)
            assert disco.resolve("shop").owner.pid == server.process.pid
            wait_until(lambda: get(port, "/db") == "5432")
        finally:
            server.signal(signal.SIGTERM)
            server.code()


@pytest.mark.release_only
def test_the_fixture_serves_one_test_after_another(project):
    with (project / "test_app.py").open("a") as file:
        file.write("test_again = test_the_shop_finds_its_database\n")
    environ = clean_environment() | {"PYTEST_ADDOPTS": ""}
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q"],
        cwd=project,
        env=environ,
        capture_output=True,
        text=True,
        check=False,
    )

    assert "2 passed" in done.stdout, done.stdout
