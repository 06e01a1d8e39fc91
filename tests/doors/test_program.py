"""The programs of the doors: configuration, exit codes, access, and as children of the agent."""

import asyncio
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.client import HTTPException
from pathlib import Path
from types import SimpleNamespace

import pytest

from discoagent.doors import program as door_program
from discoagent.system.systemd import Manager
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.notified import Listener
from tests.doors.door import Host, HttpDoor, ask
from tests.processes import CHECK_CONFIG, Running, agent, isolated
from tests.waiting import DEADLINE, until, wait_until

pytestmark = pytest.mark.thorough

WITHOUT_AIOHTTP = (
    "import sys; sys.modules['aiohttp'] = None\n"
    "from discoagent.doors.http.__main__ import main; main()"
)


def ran(*argv: str) -> tuple[int, str]:
    """Run a program to its end; return its exit code and what it wrote."""
    with Running([sys.executable, *argv]) as program:
        return program.code(), "".join(f"{line}\n" for line in program.lines)


def test_without_its_extra() -> None:
    """The exit code is 2, and the message has the command that installs it."""
    code, text = ran("-c", WITHOUT_AIOHTTP)
    assert code == 2
    assert text.startswith("discoagent-http: aiohttp is missing: run ")


def test_the_agent_and_discoctl_need_no_extra() -> None:
    """They run where none is installed, and so import none."""
    extras = "import sys; sys.modules |= dict.fromkeys(['aiohttp', 'dns', 'jinja2'])\n"
    run_agent = f"{extras}from discoagent.agent.command import main; main()"
    run_list = f"{extras}from discoagent.cli import main; main()"
    with scratch_directory() as directory:
        flags = ["--node", "a", "--socket", f"{directory}/a.sock", "--state-dir", str(directory)]
        bind = ["--bind", "127.0.0.1:0"]
        with Running([sys.executable, "-c", run_agent, *isolated(*flags, *bind)]) as agent:
            agent.line("^ready ")
            listed = ran("-c", run_list, "--socket", f"{directory}/a.sock", "list")
            agent.signal(signal.SIGTERM)
            assert agent.code() == 0
    assert listed == (0, "discoctl: no instances\n")


def test_the_number_of_clients_is_limited() -> None:
    """Also where a door may open far more files: clients without a token cost memory, too."""
    code, text = ran("-c", "from discoagent.doors import program; print(program.connections_max())")
    assert code == 0
    assert 100 < int(text) <= 10_000


def test_problems_of_the_configuration(tmp_path: Path) -> None:
    """`--check-config` and the door name them; the agent ignores them."""
    file = tmp_path / "agent.toml"
    file.write_text('[http]\nlisten = "0.0.0.0:0"\ntokens = 1\n[dns]\nttl = 5\n')
    unknown = f"{file}:3: unknown key 'http.tokens' (did you mean http.token_file?)"
    exposed = "http.listen 0.0.0.0:0 is open to other hosts, which requires a token; set"
    code, text = ran("-m", "discoagent.doors.http", "--config", str(file))
    assert (code, unknown in text, exposed in text, "ttl" in text) == (2, True, True, False)
    code, text = ran(*agent("--config", str(file), *CHECK_CONFIG)[1:])
    assert (code, unknown in text, exposed in text, "dns.ttl must be" in text) == (2, *[True] * 3)
    with scratch_directory() as directory:
        start_agent(directory, arguments=["--config", str(file)]).kill()


@pytest.mark.parametrize("door", ["http", "dns"])
def test_a_port_in_use(host: Host, door: str) -> None:
    """The exit code is 6, and the message has the address."""
    listen = f"127.0.0.1:{host.door.port}"
    flags = ["--socket", host.agent.socket, "--listen", listen]
    code, text = ran("-m", f"discoagent.doors.{door}", *isolated(*flags))
    assert code == 6
    assert f"cannot listen on {listen}: Address already in use; `ss -lntup`" in text


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({}, 200),
        ({"Host": "localhost:8500"}, 200),
        ({"Host": "[::1]"}, 200),
        ({"Host": "A:1"}, 200),
        ({"Host": "rebound.example"}, 403),
        ({"Host": "7f000001.addr.disco.internal:8500"}, 200),
        ({"Host": "A.node.consul"}, 200),
        ({"Host": "a.node.dc1.consul:8500"}, 200),
        ({"Host": "7f000001.addr.dc1.disco.internal"}, 200),
        ({"Host": "b.node.dc1.consul"}, 403),
        ({"Host": "a.node.dc2.consul"}, 403),
        ({"Host": "a.node.service.consul"}, 403),
        ({"Host": "b.node.consul"}, 403),
        ({"Host": "rebound.service.consul"}, 403),
        ({"Host": "7f000001.addr.example"}, 403),
        ({"Host": "localhost", "Origin": "http://localhost"}, 200),
        ({"Origin": "http://evil.example"}, 403),
        ({"Origin": "null"}, 403),
        ({"Sec-Fetch-Site": "same-origin"}, 200),
        ({"Sec-Fetch-Site": "cross-site"}, 403),
    ],
)
def test_requests_of_other_pages(host: Host, headers: dict[str, str], status: int) -> None:
    """A page of another origin, or a name that may be rebound to this host, can do nothing."""
    found = ask(host.door.port, "/v1/services", headers=headers)
    assert found.status == status
    assert "Access-Control-Allow-Origin" not in found.headers
    body = {"ttl": "1h"}
    changed = ask(host.door.port, "/v1/instances/x/x", "PUT", body, headers=headers)
    assert changed.status == status


@pytest.mark.parametrize("listen", ["0.0.0.0:0", "[::]:0"])
def test_a_token(host: Host, tmp_path: Path, listen: str) -> None:
    """Without it nothing is read or written. `[::]` accepts IPv4, too, as for the agent and DNS."""
    token, file = tmp_path / "token", tmp_path / "agent.toml"
    token.write_text("s3cret\n")
    file.write_text(f'[http]\ntoken_file = "{token}"\nhosts = ["Discovery.example."]\n')
    with HttpDoor(host.agent.socket, "--config", str(file), listen=listen) as door:
        for headers in ({}, {"Authorization": "Bearer s3cre"}, {"X-Consul-Token": "é"}):
            assert door.ask("/v1/services", **headers).status == 403
            assert door.ask("/v1/agent/service/deregister/none", "PUT", **headers).status == 403
        for headers in ({"Authorization": "bearer s3cret"}, {"X-Consul-Token": "s3cret"}):
            assert door.ask("/v1/services", Host="discovery.example:80", **headers).status == 200
            assert door.ask("/v1/agent/service/deregister/none", "PUT", **headers).status == 404
        for token, accepted in {"s3cret": True, "s3cre": False, "": False, "%FF": False}.items():
            asked = [
                door.ask(f"/v1/catalog/services?token={token}"),
                door.ask(f"/v1/agent/service/deregister/none?token={token}", "PUT"),
                door.ask(f"/v1/session/create?token={token}", "PUT"),
            ]
            assert [it.status for it in asked] == ([200, 404, 501] if accepted else [403] * 3)
        assert door.ask("/v1/services?token=s3cret").status == 403  # only on Consul's routes
        door.signal(signal.SIGTERM)
        assert door.code() == 0


def test_a_blocking_query_over_a_restart_of_the_door(host: Host) -> None:
    """A client that asks again has what it missed as soon as the door is back."""
    path = "/v1/health/service/moved"

    def next_index(port: int, index: int) -> int:
        while True:
            with suppress(OSError, HTTPException):
                found = ask(port, f"{path}?index={index}&wait=60s")
                if found.status == 200 and found.json:
                    return int(found.headers["X-Consul-Index"])
            time.sleep(0.01)

    with HttpDoor(host.agent.socket) as door, ThreadPoolExecutor(1) as client:
        index = int(door.ask(path).headers["X-Consul-Index"])
        waiting = client.submit(next_index, door.port, index)
        began = time.monotonic()
        door.signal(signal.SIGTERM)
        assert door.code() == 0
        host.disco.register("moved", port=1)
        with HttpDoor(host.agent.socket, listen=f"127.0.0.1:{door.port}") as again:
            restarted = time.monotonic() - began
            assert waiting.result(DEADLINE) > index
            took = time.monotonic() - began
            print(f"restarted after {restarted:.2f} s, answered after {took:.2f} s")
            assert took < 2 * restarted
            again.signal(signal.SIGTERM)
            assert again.code() == 0


def test_a_child_of_the_agent() -> None:
    """It starts with the agent, again after its own end, and ends with the agent in any case."""
    with scratch_directory() as directory:
        agent = start_agent(directory, arguments=["--http", "127.0.0.1:0"])
        with agent:
            first = int(agent.logged("ready listen=").rpartition(":")[2])
            (child,) = doors_of(agent.socket)
            Path(f"/proc/{child}").stat()
            assert ask(first, "/v1/services").json == []
            subprocess.run(["kill", "-9", str(child)], check=True)
            agent.logged("discoagent-http ended with code -9; next start in 0.2 s")
            # Once it is ready, the agent knows it: only then does it end with a killed agent.
            wait_until(lambda: sum("ready listen=" in line for line in agent.lines) == 2)
            agent.kill()
            wait_until(lambda: not doors_of(agent.socket))


def test_the_doctor_finds_a_door_that_has_moved(tmp_path):
    """The agent has not restarted. It keeps the address while the file is invalid."""
    file = tmp_path / "agent.toml"
    file.write_text('[http]\nlisten = "127.0.0.1:1"\n')
    with (
        start_agent(tmp_path, arguments=["--config", str(file)]) as agent,
        HttpDoor(agent.socket) as door,
    ):
        for text in (f'[http]\nlisten = "127.0.0.1:{door.port}"\n', "["):
            file.write_text(text)
            with agent.raw() as asker:
                found = [it[2] for it in asker.ask("examine")["diagnoses"]]
            assert f"discoagent-http answers on 127.0.0.1:{door.port}" in found


def doors_of(socket: str) -> list[int]:
    """Return the processes of doors that follow the agent of this socket."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = path.read_bytes().split(b"\0")
        except OSError:
            continue
        if b"discoagent.doors.http" in words and socket.encode() in words:
            found.append(int(path.parent.name))
    return found


async def test_a_door_without_its_agent_lets_the_host_finish_booting(tmp_path, monkeypatch):
    monkeypatch.setattr(door_program, "AGENT_SECONDS", 0.0)
    follower = SimpleNamespace(synced=False, hindrance="it is away")
    with (
        closing(Listener(str(tmp_path / "notify"))) as systemd,
        closing(Manager({"NOTIFY_SOCKET": systemd.path})) as manager,
    ):
        attending = asyncio.create_task(door_program._attend(follower, manager, "127.0.0.1:1"))
        heard = await until(systemd.heard)
        attending.cancel()

    assert "READY=1" in heard[0]
    assert "waiting for the agent" in heard[0]
