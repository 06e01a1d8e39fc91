"""While the disk of the installation hangs, only the requests that need a further library fail."""

import sys
from contextlib import closing, suppress

import dns.query
import dns.rcode
import pytest

from discoagent.errors import AgentUnavailable
from tests.agent.harness import FRESH
from tests.agent.notified import Listener
from tests.doors.presence.presence_socket import connected
from tests.doors.tls_door import TOKEN
from tests.loops import agent_work, door_work
from tests.loops.host import Host
from tests.phoenix.sockets import ClosedError
from tests.processes import Running
from tests.waiting import DEADLINE, run_bounded, wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.root("namespaces")]
TWO_IMPORTS = """
from discoagent.system import late_reads, stall_guard
from tests.loops.hung_code import hanging
late_reads._find = hanging
with late_reads.guarding():
    try:
        stall_guard.StallGuard(0.5).call(lambda: __import__("wave"))
    except stall_guard.StallError:
        try:
            import colorsys
        except late_reads.StalledReadError as error:
            print(error)
"""


class HungHost(Host):
    """Its programs cannot import anything while the file `flag` exists."""

    def __init__(self, monkeypatch):
        super().__init__()
        self._monkeypatch, self.flag = monkeypatch, self.directory / "hung"
        monkeypatch.setenv("HUNG_FLAG", str(self.flag))

    def program(self, module):
        self._monkeypatch.setenv("HUNG_MODULE", module)
        return "tests.loops.hung_code"


async def open_socket(door):
    async with connected(door, headers={"X-Consul-Token": TOKEN}) as client:
        with suppress(ClosedError):
            await client.ask("hall", "phx_join", {"key": "alice"})
            await client.ask("hall", "track", {"id": "1", "key": "bob", "meta": {}})


def accepts(raw, check):
    with suppress(AgentUnavailable):
        return raw.register("checked", checks=[check])


def has_unusual_answer(door):
    answer = dns.query.udp(door_work.unusual_query(), "127.0.0.1", DEADLINE, door.port)
    return answer.rcode() != dns.rcode.FORMERR


def test_an_import_that_hangs_in_a_thread_does_not_keep_the_lock_of_imports(tmp_path):
    with Running([sys.executable, "-c", TWO_IMPORTS], {"HUNG_FLAG": str(tmp_path)}) as program:
        program.line("the module colorsys cannot be read")


def test_the_agent_goes_on(monkeypatch):
    with HungHost(monkeypatch) as host, closing(Listener(f"{host.directory}/m.sock")) as manager:
        gateway = host.start_west()
        monkeypatch.setenv("NOTIFY_SOCKET", manager.path)
        agent, raw = host.start_agent(), host.raw
        monkeypatch.delenv("NOTIFY_SOCKET")
        host.flag.touch()

        raw.ask("broadcast", topic="room", event="said")
        refusals = []
        checks = [it.packed() for it, _ in agent_work.checks_of(1, 1, 1, 1)]
        for operation, arguments in (
            *(("register", {"service": f"c{n}", "checks": [it]}) for n, it in enumerate(checks)),
            *agent_work.REQUESTS,
        ):
            try:
                raw.ask(operation, **arguments)
            except AgentUnavailable as error:
                refusals.append((operation, error.message))
        assert refusals
        for operation, message in refusals:
            assert operation == "register"
            assert "grpclib cannot be read: its disk has given no answer" in message
        for operation, arguments in agent_work.MISTAKES:
            assert "internal" not in raw.refusal(operation, **arguments).message
        host.start_peer()
        wait_until(lambda: raw.states().get("b") == "alive")

        for name, text in agent_work.SERVICE_FILES.items():
            (host.directory / "services.d" / name).write_text(text)
        host.reload(join=["beacon", "exec=true"], gateway=gateway, labels={"zone": "new"})
        assert raw.ask("settings")["settings"]["labels"]
        assert len(raw.list("db", "mail", "cache")) == 3

        host.flag.unlink()
        wait_until(lambda: accepts(raw, checks[-1]))
        assert agent.stop() == 0  # although `systemctl` does not say whether the host stops


def test_the_doors_go_on(monkeypatch):
    with HungHost(monkeypatch) as host:
        host.start_agent(FRESH)
        doors = {name: start(host) for name, start in door_work.DOORS.items()}
        web, names, boxes = (doors[it][0] for it in ("http", "dns", "containers"))
        _, xds_work = doors["xds"]
        host.flag.touch()

        host.do(xds_work())
        host.engine.run("early", {"SERVICE_NAME": "early"})
        for method, path in door_work.routes(web):
            door_work.status_of(web, method, path)
        for path in door_work.FURTHER:
            web.ask_tls(path)
        run_bounded(open_socket(web))
        host.raw.register("alias", port=1, address="localhost", lifetime=["static"])
        for question in door_work.QUESTIONS:
            names.ask(*question)
        assert has_unusual_answer(names)
        host.agent.stop()
        host.start_agent(FRESH)
        host.raw.register("late", port=1, lifetime=["static"])
        wait_until(lambda: names.addresses("late.service"))
        wait_until(lambda: web.ask_tls("/v1/instances/late/late-1").status == 200)
        host.do(xds_work())
        assert boxes.metrics()

        host.flag.unlink()
        wait_until(lambda: host.raw.list("early"))
        wait_until(lambda: door_work.status_of(web, "POST", "/v1/broadcast") == 204)
