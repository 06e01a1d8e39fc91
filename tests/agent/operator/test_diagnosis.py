"""Findings of `doctor`: one line for each fault, with its remedy."""

import asyncio
from typing import Any

import pytest

from discoagent.agent.findings import State
from discoagent.agent.operator.diagnosis import PREVIOUS_RELEASE, diagnose
from discoagent.agent.operator.doors import DoorFacts, diagnose_door, examine_doors, serves_units
from discoagent.agent.operator.facts import Facts, PeerFacts, StateFacts
from discoagent.agent.registry.declarations import Problem
from discoagent.config.config import Config, DoorPlace
from discoagent.core.effects import DialOutcome, NodeState
from discoagent.core.local_health import Overload

OPEN, REFUSED, SILENT = DialOutcome.OPEN, DialOutcome.REFUSED, DialOutcome.SILENT
B = PeerFacts(
    node="b",
    endpoint="10.0.0.2:7800",
    state=NodeState.ALIVE,
    heard=0.4,
    router=OPEN,
    publisher=OPEN,
    answered=True,
    hears_us=0.3,
    skew=0.01,
    boot="there",
    version="2.0.0",
)
C = B._replace(node="c", endpoint="10.0.0.3:7800", boot="elsewhere")
STATE = StateFacts("/var/lib/discoagent", free=2**30)
HEALTHY = Facts(
    node="a",
    version="2.0.1",
    uptime=60.0,
    boot="here",
    bind="10.0.0.1:7800",
    advertise="10.0.0.1:7800",
    advertised=OPEN,
    publisher=OPEN,
    ready=True,
    alone=False,
    isolated=False,
    reported_down_by=(),
    secure=False,
    files=65_536,
    store=STATE,
    suspect_after=2.0,
    service_problems=(),
    peers=(B,),
)


def peer(**changes: Any) -> dict[str, Any]:
    """Change what was found out of the one peer."""
    return {"peers": (B._replace(**changes),)}


@pytest.mark.parametrize(
    ("overload", "state", "text"),
    [(Overload(5.0, 1.5), State.PROBLEM, "up to 1.5 s behind"), (None, State.WARNING, "was over")],
)
@pytest.mark.parametrize(
    "changes",
    [
        {"reported_down_by": ("b",)},
        {"isolated": True},
        {"alone": True},
        {"advertised": SILENT, "peers": ()},
        peer(router=SILENT),
        peer(answered=False),
        peer(hears_us=None),
        peer(missed_at=(7800,)),
    ],
)
def test_an_overload_is_blamed_instead_of_the_network(changes, overload, state, text) -> None:
    facts = HEALTHY._replace(overload=overload, lately_overloaded=True, **changes)
    found = {it.subject: it for it in diagnose(facts) if it.state is not State.OK}
    load = found.pop("load")
    assert (load.state, text in load.text, "CPUWeight=" in load.advice) == (state, True, True)
    [other] = found.values()
    assert "overload" in other.text + other.advice
    assert not [word for word in ("port", "firewall", "network") if word in other.advice]


def version_finding(of_b, of_c):
    facts = HEALTHY._replace(peers=(B._replace(version=of_b), C._replace(version=of_c)))
    (found,) = (it for it in diagnose(facts) if it.subject == "version")
    return found


def test_versions_are_sorted_by_their_numbers() -> None:
    assert "its peers have 0.9.0, 0.10.0" in version_finding("0.10.0", "0.9.0").text


def test_only_a_peer_before_the_previous_release_gives_a_warning() -> None:
    assert version_finding(PREVIOUS_RELEASE, "").state is State.OK

    found = version_finding(PREVIOUS_RELEASE, "0.9.0")

    assert (found.state, found.text.rpartition(": ")[2]) == (State.WARNING, "c")


def test_a_healthy_agent() -> None:
    """Nothing but what is well, and nothing to do."""
    found = diagnose(HEALTHY)
    assert {it.state for it in found} == {State.OK}
    assert {it.advice for it in found} == {""}
    assert [it.subject for it in found] == [
        *("ready", "advertise", "key", "limits", "state", "disk", "services"),
        *("version", "clock", "peer b"),
    ]
    assert "this agent has version 2.0.1, its peers have 2.0.0" in [it.text for it in found]


@pytest.mark.parametrize(
    ("changes", "subject", "text", "advice"),
    [
        (peer(quarantined="9 entries"), "peer b", "ignored, because it has too much", "[limits]"),
        ({"alone": True}, "ready", "no peer was reached", "join"),
        ({"isolated": True}, "ready", "cut off", "network"),
        ({"reported_down_by": ("b", "c")}, "advertise", "b, c cannot reach", "open that port"),
        (
            {"advertised": SILENT, "peers": ()},
            "advertise",
            "nothing answers",
            "advertise",
        ),
        ({"files": 64}, "limits", "only 64 files", "LimitNOFILE"),
        ({"advertised": SILENT, "uptime": 3.0}, "advertise", "nothing answers", "advertise"),
        (
            {"publisher": REFUSED, "peers": ()},
            "advertise",
            "no process listens at the port after 10.0.0.1:7800",
            "advertise",
        ),
        ({"store": None}, "state", "no state directory", "state_dir"),
        ({"store": STATE._replace(trouble="it is lost")}, "state", "it is lost", "writable"),
        (
            {"store": STATE._replace(exposed=("eve may write", "chown it"))},
            "state",
            "eve",
            "chown it",
        ),
        ({"store": STATE._replace(free=4096)}, "disk", "4 KiB left", "free some space"),
        (
            {"service_problems": (Problem("web.toml", 3, None, "bad"),)},
            "services",
            "web.toml:3: bad",
            "reload",
        ),
        (
            peer(router=REFUSED),
            "peer b",
            "no process listens at its port",
            "check that its agent is running",
        ),
        (peer(publisher=SILENT), "peer b", "at the port after its port", "open both ports"),
        (peer(answered=False), "peer b", "does not answer", "hangs"),
        (peer(answered=False, round_trip=1.5), "peer b", "does not answer", "a full link"),
        (peer(hears_us=None), "peer b", "has received nothing from this agent", "advertise"),
        (
            peer(hears_us=30.0),
            "peer b",
            "has received nothing from this agent for 30 s",
            "advertise",
        ),
        (
            peer(missed_at=(7800, 7801)),
            "peer b",
            "has no connection to this agent's port 7800 or 7801",
            "open both ports of this host",
        ),
        (peer(state=NodeState.DOWN), "peer b", "it is down", "check its host"),
        (peer(skew=600.0), "clock", "600 s ahead of this host's", "synchronise"),
        (peer(skew=-600.0), "clock", "600 s behind this host's", "synchronise"),
        (
            {"peers": (B._replace(skew=600.0), C._replace(skew=599.0))},
            "clock",
            "this host's clock is 600 s behind those of b, c",
            "the clock of this host",
        ),
        (
            peer(endpoint="10.0.0.1:7900", boot="here"),
            "second agent",
            "b at 10.0.0.1:7900 also runs on this host",
            "stop one",
        ),
    ],
)
def test_a_fault_is_named(changes: dict[str, Any], subject: str, text: str, advice: str) -> None:
    """By one line, and by no other."""
    (found,) = [it for it in diagnose(HEALTHY._replace(**changes)) if it.state is not State.OK]
    assert (found.subject, found.state) == (subject, State.PROBLEM)
    assert text in found.text
    assert advice in found.advice


def test_a_full_disk_is_one_fault() -> None:
    """The store's failure follows from it, and stands in the same line."""
    full = STATE._replace(free=0, trouble="no room")
    (found,) = [it for it in diagnose(HEALTHY._replace(store=full)) if it.state is not State.OK]
    assert found.subject == "disk"
    assert "no room" in found.text


def test_agents_beside_each_other_on_loopback() -> None:
    """That is how one tries it out; and one behind the same address may be on another host."""
    here = B._replace(endpoint="127.0.0.1:7900", boot="here")
    playground = HEALTHY._replace(bind="127.0.0.1:7800", advertise="127.0.0.1:7800", peers=(here,))
    translated = HEALTHY._replace(peers=(B._replace(endpoint="10.0.0.1:7900"),))
    for facts in (playground, translated):
        assert {it.state for it in diagnose(facts)} == {State.OK}


def test_not_ready_yet_is_no_problem() -> None:
    """It may be in a moment."""
    found = diagnose(HEALTHY._replace(ready=False))
    assert (found[0].subject, found[0].state) == ("ready", State.WARNING)


def test_past_faults() -> None:
    """An address that peers alone reach."""
    facts = HEALTHY._replace(peers=(B,), advertised=SILENT)
    assert {it.state for it in diagnose(facts)} == {State.OK}


DNS = DoorPlace("dns", "127.0.0.1:8600", "disco.internal")


@pytest.mark.parametrize(
    ("facts", "states", "words"),
    [
        (DoorFacts(DNS, expected=False, listens=False), [], ""),
        (DoorFacts(DNS, expected=True, listens=False), [State.PROBLEM], "nothing listens"),
        (DoorFacts(DNS, expected=True, serves=False), [State.PROBLEM], "no data from the agent"),
        (DoorFacts(DNS, expected=True, stale=12.3), [State.WARNING], "12 s old"),
        (DoorFacts(DNS, expected=True, resolved=False), [State.WARNING], "does not find names"),
        (DoorFacts(DNS, expected=False), [State.OK], "answers on 127.0.0.1:8600"),
    ],
)
def test_a_door(facts: DoorFacts, states: list[State], words: str) -> None:
    """It should run and answer with fresh data, and the host's resolver should forward to it."""
    found = diagnose_door(facts)
    assert [it.state for it in found] == states
    assert all(words in it.text for it in found)
    assert all(bool(it.advice) is (it.state is not State.OK) for it in found)


def test_a_door_of_a_node_whose_name_is_too_long_for_dns() -> None:
    """The door is asked for its domain instead."""
    asked = b""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal asked
        asked = await reader.read(1_000)
        writer.write(bytes(14))
        writer.close()

    async def story() -> None:
        server = await asyncio.start_server(answer, "127.0.0.1", 0)
        port = server.sockets[0].getsockname()[1]
        place = DoorPlace("dns", f"127.0.0.1:{port}", "disco.internal")
        (found,) = await examine_doors("n" * 64, lambda: [place])
        assert found.state is State.OK
        assert asked[14:].startswith(b"\x05disco\x08internal\0")
        server.close()

    asyncio.run(story())


CONSUL = b'HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n"10.0.0.1:8300"'
XDS = DoorPlace("xds", "")
XDS_HEAD = b"HTTP/1.1 %d X\r\nServer: discoagent-xds\r\n"
HTTP2_SETTINGS = b"\0\0\0\4" + bytes(5)


@pytest.mark.parametrize(
    ("place", "reply", "states"),
    [
        (DoorPlace("http", "", ""), CONSUL, []),
        (DoorPlace("http", "", "", child=True), CONSUL, [State.PROBLEM]),
        (DoorPlace("http", "", ""), b"HTTP/1.0 200 OK\r\nServer: discoagent\r\n\r\n", [State.OK]),
        (DNS, b"\0\x0c\0\1\x80\5" + bytes(8), []),  # REFUSED
        (XDS, XDS_HEAD % 200, [State.OK]),
        (XDS, XDS_HEAD % 200 + b"X-Disco-Stale-Ms: 9000\r\n", [State.WARNING]),
        (XDS, XDS_HEAD % 503, [State.PROBLEM]),
        (XDS, HTTP2_SETTINGS, []),
        (XDS._replace(child=True), HTTP2_SETTINGS, [State.PROBLEM]),
        (XDS, b"", []),
        (XDS, b"HTTP/1.0 200 OK\r\nServer: discoagent\r\n\r\n", []),
        (DoorPlace("http", ""), XDS_HEAD % 200, []),
    ],
)
def test_another_program_on_the_port_of_a_door(
    place: DoorPlace, reply: bytes, states: list[State]
) -> None:
    """During a migration Consul has these ports. That matters only if the door should run."""

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1_000)
        writer.write(reply)
        writer.close()

    async def found() -> list[State]:
        async with await asyncio.start_server(answer, "127.0.0.1", 0) as server:
            there = place._replace(listen=f"127.0.0.1:{server.sockets[0].getsockname()[1]}")
            return [it.state for it in await examine_doors("a", lambda: [there])]

    assert asyncio.run(found()) == states


FAR = B._replace(round_trip=0.8, router_answers=True, heartbeats_arrive=True)
MUTE = DialOutcome.MUTE


def about(peer: PeerFacts):
    (found,) = (it for it in diagnose(HEALTHY._replace(peers=(peer,))) if it.subject == "peer b")
    return found


@pytest.mark.parametrize(
    ("changes", "state"),
    [
        ({}, State.OK),
        ({"hears_us": 4.0}, State.OK),
        ({"round_trip": 0.9}, State.WARNING),
        ({"router": SILENT, "publisher": SILENT}, State.WARNING),
        ({"router": MUTE, "publisher": MUTE}, State.WARNING),
        ({"router": SILENT, "answered": False, "hears_us": None}, State.WARNING),
    ],
)
def test_the_round_trip_of_a_far_peer_is_named_instead_of_its_ports(changes, state) -> None:
    far = FAR._replace(**changes)
    found = about(far)
    assert found.state is state
    assert found.text.endswith(f"the round trip takes {far.round_trip} s")
    assert not [word for word in ("port", "firewall", "hangs") if word in found.advice]


@pytest.mark.parametrize(
    ("changes", "advice"),
    [
        ({"router": SILENT, "answered": False, "router_answers": False}, "open both ports in"),
        ({"publisher": SILENT, "heartbeats_arrive": False}, "open both ports in"),
        ({"missed_at": (7801,)}, "open both ports of this host"),
        ({"router": MUTE, "answered": False, "heartbeats_arrive": False}, "check whether it hangs"),
        ({"router": REFUSED}, "check that its agent is running"),
        ({"router": SILENT, "round_trip": 0.01}, "if that recurs, find what drops new"),
    ],
)
def test_a_long_round_trip_or_an_existing_connection_hides_no_fault(changes, advice) -> None:
    found = about(FAR._replace(**changes))
    assert (found.state, found.advice[: len(advice)]) == (State.PROBLEM, advice)


def test_a_short_round_trip_is_not_named() -> None:
    assert about(FAR._replace(round_trip=0.5)) == about(B)


@pytest.mark.parametrize(("reporters", "blames_port"), [(("b",), False), (("b", "c"), True)])
def test_a_far_peer_that_considered_this_node_down_and_reaches_it_now(reporters, blames_port):
    facts = HEALTHY._replace(peers=(FAR,), reported_down_by=reporters)
    (found,) = (it for it in diagnose(facts) if it.state is not State.OK)
    assert (found.subject, "open that port" in found.advice) == ("advertise", blames_port)


@pytest.mark.parametrize(
    ("directory", "socket_path", "states"),
    [
        ("/etc/discoagent", "/srv/agent.sock", ["problem"]),
        ("/srv", None, ["problem"]),
        ("/srv", "/run/discoagent/agent.sock", ["problem"]),
        ("/srv", "/srv/agent.sock", []),
    ],
)
async def test_only_the_system_agent_expects_an_enabled_door(
    tmp_path, monkeypatch, directory, socket_path, states
):
    monkeypatch.setattr("discoagent.agent.operator.doors.ENABLED", f"{tmp_path}/{{}}")
    (tmp_path / "http").touch()
    config = Config(node="a", socket=socket_path, services_dir=f"{directory}/services.d")
    places = [DoorPlace("http", "127.0.0.1:1")]

    found = await examine_doors("a", lambda: places, with_units=serves_units(config))

    assert [it.state for it in found] == states
