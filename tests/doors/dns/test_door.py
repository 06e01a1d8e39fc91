"""`discoagent-dns`: a real door beside a real agent, asked over its sockets."""

import signal
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import dns.message
import dns.query
import dns.rcode
import pytest

from discoagent.client import Disco
from discoagent.doors.dns.server import CONNECTIONS_MAX
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.dns import queries as dns_queries
from tests.doors.dns_door import DnsDoor
from tests.doors.test_program import ran
from tests.ports import free_port
from tests.processes import isolated
from tests.waiting import DEADLINE, wait_until

FIXED = "tests.doors.dns.fixed_names"  # for instances whose address is a host name
WITHOUT_DNSPYTHON = (
    "import sys; sys.modules['dns'] = None\nfrom discoagent.doors.dns.__main__ import main; main()"
)


@pytest.fixture(scope="module")
def host() -> Iterator[tuple[Disco, DnsDoor]]:
    """Return a client of an agent, and a door that listens on all addresses."""
    with scratch_directory() as directory, start_agent(directory) as agent:
        config = directory / "agent.toml"
        config.write_text('[dns]\nallow = ["198.51.100.0/24"]\n')
        with (
            Disco(agent.socket, timeout=DEADLINE) as disco,
            DnsDoor(
                agent.socket, "--config", str(config), listen="0.0.0.0:0", module=FIXED
            ) as door,
        ):
            yield disco, door.ready()
            door.stop()


def test_an_instance_is_found(host: tuple[Disco, DnsDoor]) -> None:
    """By UDP and TCP, as long as it is registered."""
    disco, door = host
    web = disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    wait_until(lambda: door.addresses("web.service") == {"10.0.0.1"})
    assert str(door.ask("web.service", "SRV", tcp=True).answer[0][0]).startswith("1 1 80 ")
    assert door.addresses("a.node") == {"127.0.0.1"}
    web.close()
    wait_until(lambda: door.ask("web.service").rcode() == dns.rcode.NXDOMAIN)


def test_host_names_are_looked_up(host: tuple[Disco, DnsDoor]) -> None:
    """For the first query that needs them. The answer comes from the address that was asked."""
    disco, door = host
    for name in ("db1", "db2"):
        disco.register(name, port=1, address=f"{name}.test")
    wait_until(lambda: door.ask("db2.service", "TXT").answer)
    by_udp, by_tcp = door.ask("db1.service", host="127.0.0.77"), door.ask("db2.service", tcp=True)
    assert str(by_udp.resolve_chaining().answer) == "db1.test. 0 IN A 10.2.0.1"
    assert str(by_tcp.resolve_chaining().answer) == "db2.test. 0 IN A 10.2.0.2"


def test_a_resolver_that_hangs(host: tuple[Disco, DnsDoor]) -> None:
    """It delays only the queries that need it, until a deadline, and not the end of the door."""
    disco, door = host
    for number, address in enumerate(("hangs.test", "db1.test", "10.1.0.9"), 1):
        disco.register("slow", port=number, address=address)
    wait_until(lambda: door.ask("slow-3.slow.instance", "TXT").answer)
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(DEADLINE)
        for name in ("slow.service", "a.node"):
            query = dns.message.make_query(f"{name}.consul", "A")
            client.sendto(query.to_wire(), ("127.0.0.1", door.port))
        answers = [dns.message.from_wire(client.recv(512)).answer[0] for _ in range(2)]
    assert [set(map(str, it)) for it in answers] == [{"127.0.0.1"}, {"10.2.0.1", "10.1.0.9"}]
    assert door.addresses("slow.service") == {"10.2.0.1", "10.1.0.9"}
    assert door.lines.count("looking up hangs.test") == 1
    door.line("cannot resolve hangs.test, the address of an instance: the resolver has not")


def test_the_datacenter_is_that_of_the_http_door(host: tuple[Disco, DnsDoor], tmp_path) -> None:
    """Other keys of [http] do not matter. Without it the name is `dc1`."""
    disco, door = host
    disco.register("last", port=1, address="none.test")
    assert door.addresses("a.node.dc1") == {"127.0.0.1"}
    assert door.ask("a.node.fra1").rcode() == dns.rcode.SERVFAIL
    # A search list has added the domain again. After SERVFAIL, musl would try no further name.
    assert door.ask("a.node.consul").rcode() == dns.rcode.NXDOMAIN
    wait_until(lambda: door.ask("last.service").answer)
    door.line("cannot resolve none.test, the address of an instance: it has no address")

    config = tmp_path / "agent.toml"
    config.write_text('[http]\ndatacenter = "fra1"\nlisten = 5\nunknown = 1\n')
    with DnsDoor(disco.status()["socket"], "--config", str(config)).ready() as named:
        assert named.addresses("a.node.fra1") == {"127.0.0.1"}
        assert named.ask("a.node.dc2").rcode() == dns.rcode.SERVFAIL
        named.stop()
        (reported,) = [it for it in named.lines if "datacenter" in it]
        assert "a.node.dc2.consul gets SERVFAIL" in reported


def test_answers_come_from_the_address_that_was_asked(host: tuple[Disco, DnsDoor]) -> None:
    """A client ignores those from another one, which the kernel would choose."""
    _, door = host
    assert door.ask("a.node", host="127.0.0.77").answer


def test_queries_on_one_connection(host: tuple[Disco, DnsDoor]) -> None:
    """They are answered in their order, and a client may have many connections, but not any."""
    _, door = host
    names = ["a.node", "0a010001.addr", "x.service"]
    queries = [dns.message.make_query(f"{name}.consul", "A") for name in names]
    wires = [query.to_wire() for query in queries]
    with socket.create_connection(("127.0.0.1", door.port), timeout=DEADLINE) as connection:
        connection.sendall(b"".join(len(it).to_bytes(2) + it for it in wires))
        for query in queries:
            answer, _ = dns.query.receive_tcp(connection)
            assert query.is_response(answer)

    opened = [
        socket.create_connection(("127.0.0.9", door.port), DEADLINE, ("127.0.0.9", 0))
        for _ in range(CONNECTIONS_MAX + 1)
    ]
    try:
        assert opened[-1].recv(1) == b""
        door.line(f"refused a connection of 127.0.0.9, which has {CONNECTIONS_MAX}")
        opened[0].sendall(len(wires[0]).to_bytes(2) + wires[0])
        assert opened[0].recv(1)
    finally:
        for connection in opened:
            connection.close()


def test_the_agent_is_away() -> None:
    """Before its first answer there is none; later the door answers from its memory."""
    port = free_port()
    with scratch_directory() as directory:
        path = str(directory / "a.sock")
        with DnsDoor(path, listen=f"127.0.0.1:{port}") as door:
            door.port = port
            wait_until(lambda: answered(door))
            assert door.ask("a.node").rcode() == dns.rcode.SERVFAIL
            door.line(f"waiting for the agent: .*{path}")
            with start_agent(directory) as agent:
                door.ready()
                with Disco(agent.socket, timeout=DEADLINE) as disco:
                    disco.register("web", port=80, address="10.0.0.1", static=True)
                wait_until(lambda: door.addresses("web.service") == {"10.0.0.1"})
                agent.stop(signal.SIGKILL)
                door.line("the agent is away")
                assert door.addresses("web.service") == {"10.0.0.1"}
            door.stop()


def answered(door: DnsDoor) -> bool:
    """Return whether the door listens already."""
    with suppress(ConnectionRefusedError):
        return bool(door.ask("x", tcp=True))
    return False


def test_programs_that_do_not_start() -> None:
    """Without its library, and open to other hosts without a list of those that may ask."""
    code, text = ran("-c", WITHOUT_DNSPYTHON)
    assert code == 2
    assert text.startswith("discoagent-dns: dnspython is missing: run ")
    code, text = ran("-m", "discoagent.doors.dns", *isolated("--listen", "0.0.0.0:0"))
    assert code == 2
    assert "set dns.allow to the networks" in text


def test_it_loads_neither_sqlite_nor_zeromq(host: tuple[Disco, DnsDoor]) -> None:
    """The agent has both, which shows that the test would find them."""
    disco, door = host
    door.ask("web.service")

    def loaded(pid: int) -> set[str]:
        maps = Path(f"/proc/{pid}/maps").read_text()
        return {it for it in ("sqlite3", "/zmq/") if it in maps}

    assert loaded(door.process.pid) == set()
    assert loaded(disco.status()["pid"]) == {"sqlite3", "/zmq/"}


@pytest.mark.parametrize("padding", [1_232, 60_000])
def test_an_oversized_datagram_gets_formerr(host, padding):
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(DEADLINE)
        padded = dns_queries.query(dns_queries.opt(dns_queries.option(12, bytes(padding))))
        client.sendto(padded, ("127.0.0.1", host[1].port))

        assert dns.message.from_wire(client.recv(512)).rcode() == dns.rcode.FORMERR
