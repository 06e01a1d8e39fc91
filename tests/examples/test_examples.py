"""The examples, run against a real agent, and the configuration in the manual."""

import contextlib
import http.client
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from discoagent import Disco, Event
from discoagent.cli.app import COMMANDS
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import AgentProcess
from tests.house.project import ROOT
from tests.manual.documents import DOCUMENTS, MANUAL
from tests.npm import environment_with
from tests.ports import free_port
from tests.processes import (
    CHECK_CONFIG,
    Running,
    agent,
    clean_environment,
    write_discoctl,
)
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def environ(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Run an agent; return the environment in which `discoctl` is found, and finds the agent."""
    write_discoctl(tmp_path / "bin")
    with AgentProcess(tmp_path, "n", ["--bind", "127.0.0.1:0"], "tests.cli.patient") as running:
        bind = running.line("^ready .* bind=(.*)$")[1]
        yield {
            "BIND": bind,
            "DISCO_SOCKET": running.socket,
            "DISCO_TIMEOUT": f"{DEADLINE:g}s",
            "PATH": f"{tmp_path}/bin:{os.environ['PATH']}",
            "PYTHONPATH": str(ROOT),
        }


@pytest.mark.quick
def test_a_shell_service_is_listed_as_long_as_it_runs(environ: dict[str, str]) -> None:
    """Added once its server runs; stopped, it is removed with the true cause."""
    port = free_port()
    script = [str(ROOT / "examples" / "shell-service.sh"), "hello", str(port)]
    with Disco(environ["DISCO_SOCKET"], timeout=DEADLINE) as disco:
        events: Iterator[Event] = iter(disco.watch("hello", timeout=DEADLINE))
        assert next(events).kind == "synced"
        with Running(script, environ) as running:
            added = next(events)
            assert added.instance is not None
            assert (added.kind, added.instance.name) == ("added", f"hello/hello-{port}@n")
            assert added.instance.tags == ("example",)
            assert disco.resolve("hello").port == port

            running.signal(signal.SIGTERM)
            removed = next(events)
            assert (removed.kind, removed.cause) == ("removed", "exit:SIGTERM")
            assert running.code() == 128 + signal.SIGTERM


@pytest.mark.release_only
@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_a_container_ends_with_the_code_of_its_command(environ: dict[str, str], shell: str) -> None:
    """The exit code is the command's, whether the shell or the command ends first."""
    script = str(ROOT / "examples" / "container" / "entrypoint.sh")
    command = ["sh", "-c", "trap 'exit 7' TERM; echo trapped; while :; do sleep 0.1 & wait; done"]
    with Disco(environ["DISCO_SOCKET"], timeout=DEADLINE) as disco, contextlib.ExitStack() as stack:
        boxes = [
            stack.enter_context(
                Running([shell, script, *command], {**environ, "SERVICE": "web", "ID": f"box-{n}"})
            )
            for n in range(5)
        ]
        for box in boxes:
            box.line("^trapped$")
        wait_until(lambda: len(disco.list("web")) == len(boxes))
        for box in boxes:
            box.expect_end(7)
            box.signal(signal.SIGTERM)
        assert [box.code() for box in boxes] == [7] * len(boxes)
        assert disco.list("web") == []


@pytest.mark.parametrize("shell", ["sh", "bash"])
def test_the_command_of_a_container_has_its_stdin(environ: dict[str, str], shell: str) -> None:
    """As after `docker run -i`. The container ends, although its command ends at once."""
    script = str(ROOT / "examples" / "container" / "entrypoint.sh")
    ran = subprocess.run(
        [shell, script, "cat"],
        env={**environ, "SERVICE": "web", "ID": "box"},
        input=b"typed",
        timeout=30,
        capture_output=True,
        check=True,
    )

    assert ran.stdout == b"typed"


def test_a_container_whose_processes_all_get_the_signal(environ: dict[str, str]) -> None:
    """As with Ctrl-C in a terminal: the instance is gone at once, and the code is the command's."""
    script = str(ROOT / "examples" / "container" / "entrypoint.sh")
    command = ["sh", "-c", "trap 'exit 7' TERM; echo trapped; while :; do sleep 0.1 & wait; done"]
    box = {**environ, "SERVICE": "web", "ID": "box", "LEASE": "600"}
    with (
        Disco(environ["DISCO_SOCKET"], timeout=DEADLINE) as disco,
        Running(["setsid", "sh", script, *command], box) as running,
    ):
        running.line("^trapped$")
        wait_until(lambda: disco.list("web"))
        running.expect_end(7)
        os.killpg(running.process.pid, signal.SIGTERM)
        assert running.code() == 7
        assert disco.list("web") == []


@pytest.mark.quick
def test_an_application_registers_and_follows(environ: dict[str, str]) -> None:
    """It sees the service that it needs come and go; killed, it is gone itself."""
    argv = [sys.executable, str(ROOT / "examples" / "app.py"), "--port", "9000", "--needs", "db"]
    with (
        Disco(environ["DISCO_SOCKET"], timeout=DEADLINE) as disco,
        Running(argv, environ) as running,
    ):
        running.line("^registered shop/shop-9000@n$")
        running.line("^db is at no address$")

        with disco.register("db", port=5432, address="10.0.0.9"):
            running.line("^db is at 10.0.0.9:5432$")
        running.line("^db is at no address$", after=3)

        events = iter(disco.watch("shop", timeout=DEADLINE))
        assert [next(events).kind, next(events).kind] == ["added", "synced"]
        running.signal(signal.SIGKILL)
        assert next(events).kind == "removed"


def test_ctrl_c_ends_the_application_cleanly(environ):
    with Running([sys.executable, str(ROOT / "examples" / "app.py")], environ) as running:
        running.line("^db is at no address$")
        running.signal(signal.SIGINT)
        assert running.code() == 0


@pytest.mark.doors
def test_a_node_service_is_listed_as_long_as_it_runs(environ: dict[str, str]) -> None:
    """It registers over the local socket, is found and answers; killed, it is gone."""
    environ |= environment_with("zeromq", "@msgpack/msgpack")
    argv = ["node", str(ROOT / "examples" / "node" / "service.js")]
    with (
        Disco(environ["DISCO_SOCKET"], timeout=DEADLINE) as disco,
        Running(argv, environ) as running,
    ):
        running.line("^registered hello ")
        found = disco.resolve("hello")
        client = http.client.HTTPConnection(found.address, found.port, timeout=DEADLINE)
        with contextlib.closing(client):
            client.request("GET", "/")
            assert client.getresponse().read() == b"hello\n"

        events = iter(disco.watch("hello", timeout=DEADLINE))
        assert [next(events).kind, next(events).kind] == ["added", "synced"]
        running.signal(signal.SIGKILL)
        removed = next(events)
        assert removed.kind == "removed"
        assert removed.cause in ("exit", "exit:SIGKILL")


@pytest.mark.quick
def test_a_chat_room(environ: dict[str, str], tmp_path: Path) -> None:
    """A user has two devices on two agents; one process is killed, messages reach the rest."""
    other = f"{tmp_path}/other.sock"
    where = ["--socket", other, "--state-dir", f"{tmp_path}/other", "--bind", "127.0.0.1:0"]
    with Running(agent("--node", "o", "--join", environ["BIND"], *where)) as second:
        second.line("^ready ")
        with (
            chat(environ, "alice", "tv") as tv,
            chat({**environ, "DISCO_SOCKET": other}, "alice", "phone") as phone,
            chat({**environ, "DISCO_SOCKET": other}, "bob", "web") as bob,
        ):
            for each in (tv, phone, bob):
                each.line("^[*] alice is here$")
                each.line("^[*] bob is here$")
                online(each, "alice (phone, tv), bob (web)")

            say(tv, "x" * 20_000)
            tv.line("^[*] failed: payload: must be at most 16384 bytes")
            say(tv, "hello \x1b[2J")
            for each in (phone, bob):
                each.line(r"^alice: hello \\x1b\[2J$")
            say(bob, "hi")
            tv.line("^bob: hi$")
            assert not any("hello" in line for line in tv.lines)
            say(phone, "/on radio")
            tv.line("^[*] alice is on radio now$")
            bob.signal(signal.SIGKILL)
            tv.line("^[*] bob left [(]exit(:SIGKILL)?[)]$")
            assert tv.process.stdin is not None
            tv.process.stdin.close()
            assert tv.code() == 0
            online(phone, "alice (radio)")
            assert not any("alice left" in line for line in phone.lines)


def chat(environ: dict[str, str], name: str, device: str) -> Running:
    """Join the room."""
    argv = [sys.executable, str(ROOT / "examples" / "chat" / "chat.py"), name, "--device", device]
    return Running(argv, environ, stdin=subprocess.PIPE)


def say(running: Running, line: str) -> None:
    """Type a line."""
    assert running.process.stdin is not None
    running.process.stdin.write(f"{line}\n")
    running.process.stdin.flush()


def online(running: Running, names: str) -> None:
    """Ask again and again until these are online."""

    def asked() -> bool:
        before = len(running.lines)
        say(running, "/who")
        return running.line("^online: ", after=before).string == f"online: {names}"

    wait_until(asked)


def test_the_documented_commands_exist() -> None:
    """Each `discoctl WORD` in the README and the manual is a command."""
    shown = {
        word
        for path in DOCUMENTS
        for word in re.findall(r"\bdiscoctl ([a-z][a-z-]*)", path.read_text(encoding="utf-8"))
    }

    assert shown
    assert shown - set(COMMANDS) == set()


def test_the_documented_configuration_is_valid(tmp_path: Path) -> None:
    """As it stands in the manual."""
    (text, *_), (service,), (policy,) = map(_toml, ("operating", "services", "security"))
    doors = "".join(_toml("integrations"))
    file = tmp_path / "agent.toml"
    write_new(tmp_path / "cluster.key", ClusterKey.new())
    text = text.replace("/etc/discoagent/cluster.key", str(tmp_path / "cluster.key"))
    file.write_text(text + doors)
    for part, content in (("agent.d", "".join(_toml("consul"))), ("services.d", service)):
        (tmp_path / part).mkdir()
        (tmp_path / part / "web.toml").write_text(content)
    (tmp_path / "agent.d" / "policy.toml").write_text(policy)
    ran = subprocess.run(
        agent("--config", str(file), *CHECK_CONFIG),
        cwd=ROOT,
        env=clean_environment(),
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )

    assert (ran.returncode, ran.stderr) == (0, "")


def _toml(page: str) -> list[str]:
    text = (MANUAL / f"{page}.md").read_text(encoding="utf-8")
    return re.findall(r"^```toml\n(.*?)^```", text, re.MULTILINE | re.DOTALL)
