"""The entries of peers are opaque to the protocol, but users read them: they must be valid."""

import json
from collections.abc import Callable
from dataclasses import replace
from math import nan
from random import Random

import msgpack
import pytest

from discoagent.agent.peers.payload_validation import check
from discoagent.cli.views import check_line
from discoagent.core.dispatch import PLACE_UNKNOWN
from discoagent.core.entry import Cause, Entry, Kind, MemberRecord, ReplicaId
from discoagent.core.member_reports import later_incarnation
from discoagent.core.membership import Membership
from discoagent.core.messages import (
    Delta,
    DeltaMessage,
    DigestReply,
    Envelope,
    Farewell,
    Hello,
    MemberReport,
    Message,
    Page,
    Parting,
    ProbeReply,
    Removal,
    Standing,
    SyncChunk,
    Welcome,
)
from discoagent.core.peer import ForgottenMember
from discoagent.core.timing import Timing
from discoagent.endpoints import parse
from discoagent.model.check import Check, held
from discoagent.model.instance import Instance, Owner, pack_actor, pack_owner
from discoagent.wire.fields import WireError
from tests.agent.busy import NO_HEARTBEAT
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.peers.hostile import HostilePeer

OWNER = pack_owner(Owner(1000, 7, "/bin/web", None), 5, ("it",))
ACTOR = pack_actor(Owner(1000, 7, "/bin/web", None))
SERVICE = ["passing", "10.0.0.5", 80, ["t"], {"k": "v"}, ["process", 7], 1, 2, [3, 4], []]
TCP = held(Check.tcp())
META = ["alice", {"device": "tv"}, ["lease", 10_000], 1, 2, [3, 4]]


def spoiled(body: list[object], place: int, value: object) -> bytes:
    """Return a body with another value in one place."""
    raw: bytes = msgpack.packb([*body[:place], value, *body[place + 1 :]])
    return raw


SERVICES = {
    "no bytes": b"",
    "nothing of msgpack": b"\xc1",
    "too many bytes": msgpack.packb(SERVICE) + b"\0",
    "too short": msgpack.packb(SERVICE[:9]),
    "a map": msgpack.packb({}),
    "a state that is a number": spoiled(SERVICE, 0, 1),
    "a state that colours the terminal": spoiled(SERVICE, 0, "\x1b[31m"),
    "an address with a line feed": spoiled(SERVICE, 1, "a\nb"),
    "no address": spoiled(SERVICE, 1, None),
    "a port that is text": spoiled(SERVICE, 2, "80"),
    "tags that are none": spoiled(SERVICE, 3, None),
    "a tag that is a number": spoiled(SERVICE, 3, [1]),
    "a tag with a control character": spoiled(SERVICE, 3, ["\x9b31m"]),
    "a meta that is a list": spoiled(SERVICE, 4, ["k", "v"]),
    "a meta with a number": spoiled(SERVICE, 4, {"k": 1}),
    "a meta with a key of two lines": spoiled(SERVICE, 4, {"a\nb": "v"}),
    **{
        f"extras {extras}": msgpack.packb([*SERVICE, None, extras])
        for extras in (
            [],
            {"display_name": "a\nb"},
            {"weights": {"passing": 1}},
            {"weights": {"passing": 2**16, "warning": 1}},
            {"tagged_addresses": {"wan": ["a b", 80]}},
            {"tagged_addresses": {"wan": ["a", "80"]}},
            {"tag_override": 1},
        )
    },
    **{
        f"a check with {option}": spoiled(SERVICE, 9, [TCP | option])
        for option in ({"id": 1}, {"name": "\x1b"}, {"notes": []}, {"deregister_after_ms": "1s"})
    },
    "a lifetime without a kind": spoiled(SERVICE, 5, []),
    "a lifetime of another shape": spoiled(SERVICE, 5, ["lease", "long"]),
    "a date that is text": spoiled(SERVICE, 6, "today"),
    "a date that is true": spoiled(SERVICE, 7, True),
    "a date that no calendar has": spoiled(SERVICE, 6, 2**53),
    "a date before all others": spoiled(SERVICE, 7, -1),
    "an end of maint that no calendar has": msgpack.packb([*SERVICE, ["maint", None, 2**53]]),
    "half a ref": spoiled(SERVICE, 8, [3]),
    "a check that is a number": spoiled(SERVICE, 9, [1]),
    "a check without a state": spoiled(SERVICE, 9, [Check.tcp().packed()]),
    "a check with an interval in words": spoiled(SERVICE, 9, [TCP | {"interval_ms": "long"}]),
    "a command with a number": spoiled(SERVICE, 9, [TCP | {"kind": "exec", "command": [1]}]),
    "a check with a number that JSON lacks": spoiled(SERVICE, 9, [TCP | {"later": nan}]),
    "a port that no SRV record has": spoiled(SERVICE, 2, 65_536),
    "a negative port": spoiled(SERVICE, 2, -1),
    "an address that is not ASCII": spoiled(SERVICE, 1, "h\xe9"),
    "an address that is too long for DNS": spoiled(SERVICE, 1, "a." * 200),
    "an address that continues a rendered file": spoiled(SERVICE, 1, "::1%];}server{"),
}
METAS = {
    "no bytes": b"",
    "too short": msgpack.packb(META[:5]),
    "a key that is none": spoiled(META, 0, None),
    "a key with a control character": spoiled(META, 0, "a\x00"),
    "an endless key": spoiled(META, 0, "k" * 129),
    "a meta that is a list": spoiled(META, 1, []),
    "a meta with a number for a key": spoiled(META, 1, {1: 2}),
    "a meta with a ref of its own": spoiled(META, 1, {"ref": "mine"}),
    "a lifetime that is none": spoiled(META, 2, None),
    "a date that no calendar has": spoiled(META, 4, 2**53),
    "a number that JSON lacks": spoiled(META, 1, {"a": [nan]}),
    "half a ref": spoiled(META, 5, [3]),
}
OWNERS = {
    "no bytes": b"",
    "nothing of msgpack": b"12345678\xc1",
    "too short": b"12345678" + msgpack.packb([1000, 7, 5, None]),
    "a uid that is text": b"12345678" + msgpack.packb(["root", 7, 5, None, None]),
    "an executable that is a number": b"12345678" + msgpack.packb([0, 7, 5, 9, None]),
}
ACTORS = {
    "nothing of msgpack": b"\xc1",
    "too short": msgpack.packb([1000]),
    "a pid that is a list": msgpack.packb([1000, [], None, None]),
}


WEB: bytes = msgpack.packb(SERVICE)
ROOM: bytes = msgpack.packb(META)
PEER = ReplicaId("peer", 1)
CAUSE = Cause("registered", ACTOR, 1)
RECORD = MemberRecord("127.0.0.1:1", "0.1.0")


def service(body: bytes, owner: bytes = OWNER) -> Entry:
    """Return an entry of a service."""
    return Entry(Kind.SERVICE, "web", "web-80", owner, body)


def meta(body: bytes, owner: bytes = OWNER) -> Entry:
    """Return an entry of a topic."""
    return Entry(Kind.PRESENCE, "room:1", "3.000000000004", owner, body)


def delta(entry: Entry, cause: Cause = CAUSE) -> Delta:
    """Return a delta that brings one entry."""
    return Delta(PEER, 0, 1, {1: (entry, cause)}, {})


def page(entry: Entry) -> Page:
    """Return a page that brings one entry."""
    return Page(PEER, 0, 1, {1: entry}, ((1, 1),))


WHOLE = service(WEB)
BODIES = {
    **{f"service: {name}": service(body) for name, body in SERVICES.items()},
    **{f"meta: {name}": meta(body) for name, body in METAS.items()},
    **{f"owner: {name}": service(WEB, owner) for name, owner in OWNERS.items()},
}
SAID: dict[str, Callable[[Entry, Cause], Message]] = {
    "a delta": lambda entry, cause: DeltaMessage((delta(entry, cause),)),
    "a farewell": lambda entry, cause: Farewell(Parting.LEAVE, delta(entry, cause)),
    "a chunk's delta": lambda entry, cause: SyncChunk(1, True, (delta(entry, cause),)),
}


def refusal(message: Message) -> str:
    """Return why a message is refused; "" if it is not."""
    try:
        check(Envelope(message, PEER))
    except WireError as error:
        return str(error)
    return ""


@pytest.mark.parametrize("name", BODIES)
def test_an_entry_that_cannot_be_read_is_refused(name: str) -> None:
    """By a reason of its own, which names the entry."""
    entry = BODIES[name]
    assert refusal(DeltaMessage((delta(entry),))).startswith("entry: the ")
    assert f"{entry.name}/{entry.id}" in refusal(SyncChunk(1, True, (page(entry),)))


@pytest.mark.parametrize("name", ACTORS)
def test_a_cause_that_cannot_be_read_is_refused(name: str) -> None:
    """Of an entry that came, of one that went, and of one that ended during a restart."""
    cause = Cause("registered", ACTORS[name], 1)
    gone = Delta(PEER, 3, 4, {}, {2: Removal(cause, 4)})

    assert "the actor of a cause, registered" in refusal(DeltaMessage((delta(WHOLE, cause),)))
    assert "the actor of a cause, registered" in refusal(DeltaMessage((gone,)))
    settled = Entry(Kind.MEMBER, "", "", b"", replace(RECORD, ended={WHOLE.key: cause}))
    assert "the actor of a cause, registered" in refusal(DeltaMessage((delta(settled),)))


def test_a_cause_at_a_time_that_no_calendar_has() -> None:
    """No event with it could be printed."""
    late = Cause("registered", ACTOR, 2**53)

    assert "after the year 9999" in refusal(DeltaMessage((delta(WHOLE, late),)))


@pytest.mark.parametrize("said", SAID)
def test_every_message_with_entries_is_validated(said: str) -> None:
    """A message is refused for what it holds, whichever it is; what can be read is taken."""
    say = SAID[said]

    assert refusal(say(WHOLE, CAUSE)) == ""
    assert refusal(say(meta(ROOM), Cause("registered", b"", 1))) == ""
    assert refusal(say(service(b"\xc1"), CAUSE))


def test_additions_of_a_later_version_are_ignored() -> None:
    """To bodies, owners and actors; and what has no name yet is only bytes."""
    owner = OWNER[:8] + msgpack.packb([1000, None, None, None, "web.service", "later"])
    actor = msgpack.packb([1000, None, None, None, "later"])
    later = service(msgpack.packb([*SERVICE, None, {"later": b""}, "later"]), owner)

    assert refusal(DeltaMessage((delta(later, Cause("later", actor, 1)),))) == ""
    assert refusal(DeltaMessage((delta(Entry(Kind.MEMBER, "", "", b"", RECORD)),))) == ""


@pytest.mark.parametrize("valid", [Check.ttl(1), Check.http("/", match="ok"), Check.exec(["true"])])
def test_each_check_that_is_accepted_can_be_shown(valid: Check) -> None:
    """Each field that a reader knows is left out, or gets a value of each type."""
    whole = held(valid, "critical", reason="it hangs")
    details = ("output", "ago_ms", "took_ms", "failures")
    values: list[object] = [None, True, -1, 0.5, nan, "", "a", b"a", [], [1], {}]
    checks = [{key: it for key, it in whole.items() if key != gone} for gone in whole]
    checks += [whole | {key: it} for key in (*whole, *Check._fields, *details) for it in values]
    bodies = [msgpack.packb(["critical", *SERVICE[1:9], [it]]) for it in (whole, *checks)]

    accepted = [it for it in bodies if not refusal(DeltaMessage((delta(service(it)),)))]

    assert accepted[0] == bodies[0]
    for body in accepted:
        instance = Instance.from_row(["web", "web-80", "peer", "", OWNER, body])
        assert json.dumps(instance.to_json(), allow_nan=False)
        assert " every " in check_line(instance.checks[0])


@pytest.mark.parametrize("host", ["_a-1.b.", "a." * 127, "[fe80::1%eth0.7]", "[::ffff:10.0.0.1]"])
def test_each_advertised_host_is_a_valid_address(host: str) -> None:
    """It is the default address of instances: else peers would refuse all entries of that node."""
    entry = service(spoiled(SERVICE, 1, parse(f"{host}:1").host))

    assert refusal(DeltaMessage((delta(entry),))) == ""


@pytest.mark.parametrize("endpoint", ["10.0.0.1:7800", "nonsense", "h\xe9:1", "a:b"])
def test_the_endpoints_of_nodes_are_validated(endpoint: str) -> None:
    """`doctor` and the doors parse the endpoint of each member."""
    report = MemberReport(PEER, endpoint, 1, Standing.ALIVE, 0)
    messages = (
        Hello(1, "test", endpoint, (1, 1)),
        Welcome(1, "test", endpoint, (1, 1), (), 1, ()),
        Welcome(1, "test", "a:1", (1, 1), (), 1, (report,)),
        ProbeReply(1, (report,)),
    )

    assert {not refusal(it) for it in messages} == {endpoint == "10.0.0.1:7800"}


def test_a_report_on_a_former_incarnation_needs_no_endpoint() -> None:
    """An agent whose clock was set back depends on it. A report on an active node needs one."""
    members = Membership(ReplicaId("a", 1), "test", "a:1", Timing())
    members.forgotten["peer"] = ForgottenMember("peer:1", 2, 0, 0, closed=False)
    (report,) = later_incarnation(members, PEER, PLACE_UNKNOWN)

    assert refusal(DigestReply(1, (report,))) == ""
    assert refusal(DigestReply(1, (replace(report, age_ms=0),)))


def test_an_unreadable_entry_breaks_no_list() -> None:
    """Its message is dropped and counted; every question is answered as before."""
    with (
        scratch_directory() as directory,
        start_agent(directory, settings=NO_HEARTBEAT) as agent,  # the peer sends none
        HostilePeer(agent, "test", Random(1)) as hostile,
        agent.raw() as asker,
    ):
        hostile.next_incarnation()
        begun = {1: (Entry(Kind.MEMBER, "", "", b"", RECORD), CAUSE), 2: (WHOLE, CAUSE)}
        hostile.send(DeltaMessage((Delta(hostile.id, 0, 2, begun, {}),)))
        for body in (b"\xc1", SERVICES["a tag that is a number"]):
            worse = Entry(Kind.SERVICE, "worse", "worse-80", OWNER, body)
            hostile.send(DeltaMessage((Delta(hostile.id, 2, 3, {3: (worse, CAUSE)}, {}),)))

        listed = asker.list()
        assert [instance.to_json()["tags"] for instance in listed] == [["t"]]
        assert asker.ask("services")["services"] == [["web", {"passing": 1}]]
        assert [event.instance for event in asker.watch().present()] == listed
        assert agent.status()["counters"]["mesh.router.entry"] == 2


@pytest.mark.parametrize(
    "health", [{}, [None], [["maint", "a\x1bb"], []], [None, [{"kind": "ttl", "id": "disk"}]]]
)
def test_the_health_of_a_node_that_cannot_be_read(health: object) -> None:
    record = MemberRecord("127.0.0.1:1", "0.3.0", health=msgpack.packb(health))
    entry = Entry(Kind.MEMBER, "", "", b"", record)

    assert "health of a node" in refusal(DeltaMessage((delta(entry),)))
