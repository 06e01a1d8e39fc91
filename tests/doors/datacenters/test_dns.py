"""Another datacenter through the DNS door."""

import shutil
import signal
import socket
import struct
import subprocess
from contextlib import contextmanager

import dns.message
import dns.query
import dns.rcode
import pytest

from tests.doors.datacenters.east import HOSTS
from tests.doors.dns.zones import summary
from tests.doors.dns_door import DnsDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

SRV = ["SRV 1 1 81 0a020001.addr.consul.", f"SRV 1 1 82 fd{'0' * 29}2.addr.consul."]


@pytest.mark.quick
@pytest.mark.parametrize(
    ("name", "kind", "expected"),
    [
        ("web.service", "A", ["A 10.1.0.1"]),
        ("web.service.east", "A", ["A 10.1.0.1"]),
        ("web.service.west", "A", ["A 10.2.0.1"]),
        ("WEB.service.West.dc", "AAAA", ["AAAA fd00::2"]),
        ("v2.web.service.west", "TXT", ['TXT "k=v"']),
        ("web.service.west", "SRV", SRV),
        ("_web._tcp.service.west", "SRV", SRV),
        ("_web._v2.west.dc", "SRV", SRV[:1]),
        ("w1.web.instance.west", "A", ["A 10.2.0.1"]),
        ("main.big.db.service.west", "A", ["A 10.2.0.3"]),
        ("only.service.west", "A", ["A 10.2.0.5"]),
        ("only-84.only.instance.west", "A", []),
        ("a.node.west", "A", [f"A {HOSTS['west']}"]),
        ("a.node.west", "TXT", ['TXT "site=west"']),
        ("0a020001.addr.west", "A", ["A 10.2.0.1"]),
        ("web.query", "A", ["A 10.1.0.1"]),
        ("only.query", "A", ["A 10.2.0.5"]),
        ("only.query.east.dc", "A", ["A 10.2.0.5"]),
        ("_only._tcp.query", "SRV", ["SRV 1 1 85 0a020005.addr.consul."]),
        ("big.db.query", "A", ["A 10.2.0.3"]),
        *((it, "A", []) for it in ("west", "west.dc", "service.west")),
        *((it, "A", []) for it in ("_tcp.service.west", "web.instance.west", "query")),
    ],
)
def test_records(east, name, kind, expected):
    assert summary(east.dns.ask(name, kind)) == ("NOERROR", expected)


@pytest.mark.parametrize(
    "name",
    [
        *("only.service", "none.service.west", "v1.web.service.west", "g1.node.west"),
        *("web.service.north", "north", "service.north.dc", "web.west", "none.query"),
    ],
)
def test_names_that_do_not_exist(east, name):
    assert summary(east.dns.ask(name, tcp=True)) == ("NXDOMAIN", [])


def test_all_spellings_share_a_name_as_local_ones_do(east):
    east.export("Twice", address="10.2.0.8")
    with east.export("twice", address="10.2.0.9", port=1):
        for name in ("TWICE.service.west", "twice.query"):
            assert east.dns.addresses(name) == {"10.2.0.8", "10.2.0.9"}
        rows = east.http.ask("/v1/catalog/service/Twice?dc=west").json
        assert {it["ServiceAddress"] for it in rows} == {"10.2.0.8", "10.2.0.9"}
    wait_until(lambda: east.dns.addresses("twice.service.west") == {"10.2.0.8"})


def test_a_node_outlasts_the_service_that_told_about_it(east):
    with east.export("brief", address="10.2.0.8"):
        assert east.dns.addresses("brief.service.west") == {"10.2.0.8"}
    wait_until(lambda: not east.here.list("brief", dc="west"))

    assert all(east.dns.addresses("a.node.west") == {HOSTS["west"]} for _ in range(50))


def test_an_answer_that_has_waited_has_the_size_for_loopback(east):
    for number in range(40):
        east.there.register("many", id=f"m{number}", address=f"10.2.1.{number}", port=1)
    query = dns.message.make_query("many.service.west.consul", "SRV", use_edns=0, payload=8192)

    wait_until(
        lambda: len(dns.query.udp(query, "127.0.0.1", DEADLINE, east.dns.port).additional) == 40
    )


def test_a_reverse_lookup_has_the_name_of_the_agent(east):
    query = dns.message.make_query("1.0.1.10.in-addr.arpa", "PTR")
    answer = dns.query.udp(query, "127.0.0.1", DEADLINE, east.dns.port)

    assert summary(answer) == ("NOERROR", ["PTR web.service.east.consul."])


def test_a_host_name_is_read_in_the_datacenter_of_its_instance(east):
    east.export("named", address="a.node.consul", port=1)
    east.here.register("link", address="named.service.west.disco.internal")
    wait_until(lambda: east.dns.addresses("link.service") == {HOSTS["west"]})

    answer = east.dns.ask("named.service.west", "SRV")
    assert summary(answer) == ("NOERROR", ["SRV 1 1 1 a.node.west.consul."])
    assert [it.to_text() for it in answer.additional] == [
        f"a.node.west.consul. 0 IN A {HOSTS['west']}"
    ]


def test_no_answer_outlives_a_change(east):
    """The door caches local answers after it has given eight."""

    def shows(name, *addresses):
        wait_until(lambda: east.dns.addresses(name) == {*addresses})
        assert all(east.dns.addresses(name) == {*addresses} for _ in range(10))

    there = east.export("moves", address="10.2.0.6")
    east.here.register("moves", id="here", address="10.1.0.6")
    shows("moves.query", "10.1.0.6")
    east.here.maint("moves/here")
    shows("moves.query", "10.2.0.6")
    shows("moves.service.west", "10.2.0.6")
    there.close()
    shows("moves.service.west")
    shows("moves.query")
    assert summary(east.dns.ask("moves.query")) == ("NOERROR", [])
    east.export("moves", address="10.2.0.7")
    shows("moves.query", "10.2.0.7")


@contextmanager
def paused(agent):
    agent.process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        agent.process.send_signal(signal.SIGCONT)


@pytest.mark.parametrize("kind", [socket.SOCK_DGRAM, socket.SOCK_STREAM])
def test_queries_that_wait_delay_no_others_and_leave_room_for_names_in_use(east, kind):
    agent = east.sites["east"]["a"]
    tcp = kind == socket.SOCK_STREAM
    names = [f"r{it}.service.west" for it in range(5)] + ["v2.web.service.west", "web.service"]

    def answers(count):
        frames = (
            reader.read(int.from_bytes(reader.read(2))) if tcp else client.recv(2_000)
            for _ in range(count)
        )
        found = map(dns.message.from_wire, frames)
        return {it.question[0].name[0].decode(): dns.rcode.to_text(it.rcode()) for it in found}

    with (
        DnsDoor(agent.socket, module="tests.doors.datacenters.few_places") as door,
        socket.socket(type=kind) as client,
        client.makefile("rb") as reader,
    ):
        client.settimeout(DEADLINE)
        client.connect(("127.0.0.1", door.ready().port))
        assert door.addresses("v2.web.service.west") == {"10.2.0.1"}
        with paused(agent):
            for name in names:
                query = dns.message.make_query(f"{name}.consul", "A")
                client.send(query.to_wire(prepend_length=tcp))
            if tcp:
                client.shutdown(socket.SHUT_WR)
            early = answers(3)
        late = answers(4)
        door.stop()

    door.line("3 queries wait for other datacenters, so further ones may get SERVFAIL")
    assert early == {"web": "NOERROR", "r3": "SERVFAIL", "r4": "SERVFAIL"}
    assert late == {"v2": "NOERROR"} | dict.fromkeys(("r0", "r1", "r2"), "NXDOMAIN")


def test_the_queries_of_a_broken_connection_give_up_their_places(east):
    agent = east.sites["east"]["a"]

    def send(client, *names):
        """The local name is answered at once, so the door has read the others by then."""
        for name in (*names, "web.service"):
            dns.query.send_tcp(client, dns.message.make_query(f"{name}.consul", "A"))
        assert dns.query.receive_tcp(client)[0].answer

    with DnsDoor(agent.socket, module="tests.doors.datacenters.few_places") as door:
        address = "127.0.0.1", door.ready().port
        with socket.create_connection(address, DEADLINE) as patient:
            with paused(agent):
                with socket.create_connection(address, DEADLINE) as broken:
                    send(broken, *(f"r{it}.service.west" for it in range(3)))
                    broken.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                for _ in range(
                    10
                ):  # each takes a turn of the door's loop, as the steps of the end do
                    send(patient)
                send(patient, "web.service.west")
            assert summary(dns.query.receive_tcp(patient)[0]) == ("NOERROR", ["A 10.2.0.1"])
        door.stop()


@pytest.mark.doors
@pytest.mark.skipif(not shutil.which("dig"), reason="needs dig")
@pytest.mark.parametrize("transport", ["+notcp", "+tcp"])
def test_dig(east, transport):
    def dig(*question):
        command = ["dig", "-r", "@127.0.0.1", "-p", str(east.dns.port), "+short", transport]
        return subprocess.check_output([*command, *question], text=True, timeout=DEADLINE).split()

    *_, port, target = dig("_web._v2.service.west.dc.disco.internal", "SRV")
    assert (port, dig(target)) == ("81", ["10.2.0.1"])
    assert dig("only.query.consul") == ["10.2.0.5"]


def test_node_targets_and_the_record_limit_apply_to_another_datacenter(east, tmp_path):
    """The second instance has the address of a node in `east`, as if the networks overlapped."""
    (tmp_path / "door.toml").write_text("dns.node_targets = true\ndns.a_record_limit = 1\n")
    overlapping = socket.inet_aton(HOSTS["east"]).hex()
    expected = ["SRV 1 1 1 a.node.west.consul.", f"SRV 1 1 2 {overlapping}.addr.west.consul."]
    with (
        east.export("placed", port=1),
        east.export("placed", port=2, address=HOSTS["east"]),
        DnsDoor(east.sites["east"]["a"].socket, "--config", f"{tmp_path}/door.toml") as door,
    ):
        for name in ("placed.service.west", "placed.query"):
            assert summary(door.ready().ask(name, "SRV")) == ("NOERROR", expected)
            answers = {tuple(door.addresses(name)) for _ in range(30)}
            assert answers == {(HOSTS["east"],), (HOSTS["west"],)}
        assert door.addresses("a.node.west") == {HOSTS["west"]}
