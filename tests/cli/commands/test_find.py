"""`list services resolve get`, with real agents and with stubs."""

import os
import re
from collections.abc import Iterable, Iterator
from typing import Any

import pytest

from discoagent.client import Disco
from tests.cli.agents import Agent, Pair
from tests.cli.ctl import ANSWER_SECONDS, Ask
from tests.cli.stubs import isolated, overloaded, unready
from tests.client.stub import Reply, Stub


@pytest.fixture(scope="module", autouse=True)
def instances(empty_pair: Pair) -> Iterator[None]:
    """Register the instances of all tests, and wait until `a` lists them."""
    a, b = empty_pair
    with (
        Disco(a.socket, timeout=ANSWER_SECONDS) as at_a,
        Disco(b.socket, timeout=ANSWER_SECONDS) as at_b,
    ):
        web = {"scheme": "https", "zone": "a"}
        at_a.register("web", port=8080, tags=["v2", "blue"], meta=web, static=True)
        at_b.register("web", port=8081, tags=["v2"], address="fd00::5", static=True)
        at_b.register("db", id="main", tags=["v1"], static=True)
        at_a.register("db", id="main", port=5432, ttl="1h")
        present = 0
        for event in at_a.watch(timeout=30):
            present += event.kind == "added"
            if present == 4:
                break
        yield


@pytest.fixture
def at_a(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> Agent:
    """Make agent `a` the default of all commands."""
    monkeypatch.setenv("DISCO_SOCKET", pair[0].socket)
    return pair[0]


NAMES = ["db/main@a", "db/main@b", "web/web-8080@a", "web/web-8081@b"]


@pytest.mark.parametrize(
    ("args", "names"),
    [
        ([], NAMES),
        (["--all"], NAMES),
        (["web"], NAMES[2:]),
        (["web", "db"], NAMES),
        (["--node", "b"], [NAMES[1], NAMES[3]]),
        (["--tag", "v2"], NAMES[2:]),
        (["--tag", "v2", "--tag", "blue"], [NAMES[2]]),
        (["db", "--tag", "v1", "--node", "b"], [NAMES[1]]),
        (["--sort", "port"], [NAMES[1], NAMES[0], NAMES[2], NAMES[3]]),
        (["--sort", "-port", "--limit", "2"], [NAMES[3], NAMES[2]]),
        (["--sort", "node"], [NAMES[0], NAMES[2], NAMES[1], NAMES[3]]),
        (["--limit", "1"], NAMES[:1]),
        (["--near"], [NAMES[0], NAMES[2], NAMES[1], NAMES[3]]),
        (["--sort", "-rtt"], [NAMES[1], NAMES[3], NAMES[0], NAMES[2]]),
        (["-f", 'service == "web" and meta.zone != "a"'], NAMES[3:]),
        (["-f", 'port > 8000 and "v2" in tags'], NAMES[2:]),
        (["db", "--filter", "port == null"], [NAMES[1]]),
    ],
    ids=lambda value: " ".join(value) if isinstance(value, list) else "",
)
def test_list(args: list[str], names: list[str], at_a: Agent, ask: Ask) -> None:
    """The order is service, id, node unless --sort is given; repeated options add up."""
    answer = ask("list", *args, "-o", "name")

    assert (answer.code, answer.out.split()) == (0, names)


@pytest.mark.parametrize(
    "args",
    [
        ["nope"],
        ["--tag", "nope"],
        ["--node", "nope"],
        ["web", "--tag", "blue", "--tag", "v1"],
        ["-f", "port == 1"],
    ],
)
def test_list_of_nothing_is_1(args: list[str], at_a: Agent, ask: Ask) -> None:
    """The exit code is 1 with a service or a filter; the output is still a list."""
    assert ask("list", *args).code == 1
    assert ask("list", *args).out == ""
    assert ask("list", *args, "-o", "json").json == []
    assert ask("list", *args, "-o", "jsonl").out == ""


def test_watch_with_a_filter(at_a: Agent, ask: Ask) -> None:
    """An instance is `added` when it starts to match, and `removed` when it stops."""
    wanted = 'service == "web" and meta.zone != "a"'
    assert ask("watch", "-f", wanted, "--count", "0", "-o", "name").out == "web/web-8081@b\n"
    assert ask("watch", "db", "-f", wanted, "--count", "0", "-o", "name").out == ""

    with (
        Disco(at_a.socket, timeout=ANSWER_SECONDS) as disco,
        disco.register("tmp", port=1) as tmp,
        disco.watch("tmp", filter="port > 1", timeout=30) as watch,
    ):
        assert next(watch).kind == "synced"
        tmp.update(port=2)
        tmp.update(port=1)
        came, went = next(watch), next(watch)
    assert (came.kind, came.cause, went.kind, went.cause) == (
        *("added", "updated"),
        *("removed", "updated"),
    )


def test_list_as_a_table(at_a: Agent, ask: Ask) -> None:
    """The default format is a table; --no-headers and -q work."""
    table = ask("list", "web")

    assert table.out.splitlines()[0].split() == [
        *("SERVICE", "ID", "NODE", "ADDRESS", "STATE", "AGE", "TAGS"),
    ]
    cells = table.out.splitlines()[2].split()
    assert cells[:5] == ["web", "web-8081", "b", "[fd00::5]:8081", "passing"]
    assert re.fullmatch(r"\d+s", cells[5])
    assert (
        ask("list", "web", "--no-headers", "--utc").out.split()
        == (ask("--utc", "list", "web").out.split()[7:])
    )
    assert re.search(r" 20\S+Z  v2$", ask("list", "web", "--utc").out, re.MULTILINE)
    assert ask("list", "web", "-q") == (0, "", "")


def test_a_person_learns_of_hidden_instances(
    at_a: Agent, ask: Ask, monkeypatch: pytest.MonkeyPatch
) -> None:
    """On a terminal `list` counts those that are not usable; a program gets no remark."""
    with Disco(at_a.socket, timeout=ANSWER_SECONDS) as disco:
        ill = disco.register("web", id="ill", static=True)
        disco.maint("ill", reason="disk")
        assert ask("list", "web").err == ""
        monkeypatch.setattr("sys.stdout.isatty", lambda: True, raising=False)
        monkeypatch.setenv("NO_COLOR", "1")
        answer = ask("list", "web")
        with_all = ask("list", "web", "--all")
        ill.close()

    assert "ill" not in answer.out
    assert answer.err == "discoctl: 1 more not usable; add --all to see why\n"
    assert "maint: disk" in with_all.out
    assert with_all.err == ""


def test_an_instance_has_every_field(at_a: Agent, ask: Ask) -> None:
    """An instance has the fields of the contract."""
    found = ask("get", "web-8080", "-o", "json").json

    assert found.pop("registered_at") == found.pop("updated_at")
    assert found.pop("ref").startswith("a.")
    assert found.pop("owner")["uid"] == os.geteuid()
    assert found == {
        "service": "web",
        "id": "web-8080",
        "node": "a",
        "address": "127.0.0.1",
        "port": 8080,
        "tags": ["v2", "blue"],
        "meta": {"scheme": "https", "zone": "a"},
        "state": "passing",
        "lifetime": {"kind": "static"},
        "checks": [],
        "maint": None,
        "own_maint": None,
        "node_maint": None,
        "paused": None,
        "node_checks": [],
        "reason": None,
        "display_name": None,
        "weights": None,
        "tagged_addresses": {},
        "tag_override": False,
        "datacenter": "dc1",
    }
    assert ask("list", "web", "--node", "a", "-o", "json").json[0]["id"] == "web-8080"


def test_services(at_a: Agent, ask: Ask) -> None:
    """Each service has its number of instances by state."""
    passing = {"total": 2, "usable": 2, "states": {"passing": 2}}

    assert ask("services", "-o", "json").json == [
        {"service": "db", **passing},
        {"service": "web", **passing},
    ]
    assert ask("services", "-o", "name").out == "db\nweb\n"


def test_resolve(at_a: Agent, ask: Ask) -> None:
    """Only instances with a port are printed, by default as addresses."""
    assert ask("resolve", "web").out == "127.0.0.1:8080\n[fd00::5]:8081\n"
    assert (
        ask("resolve", "web", "-o", "url").out == "https://127.0.0.1:8080\ntcp://[fd00::5]:8081\n"
    )
    assert ask("resolve", "db").out == "127.0.0.1:5432\n"
    assert ask("resolve", "db", "-o", "env").out == "DB_HOST=127.0.0.1\nDB_PORT=5432\n"
    assert ask("resolve", "web", "-o", "env") == (
        *(0, "WEB_HOST=127.0.0.1\nWEB_PORT=8080\n"),
        "discoctl: -o env prints the first of 2 instances\n",
    )
    assert ask("resolve", "web", "--one", "-o", "env").err == ""
    assert [it["port"] for it in ask("resolve", "web", "-o", "json").json] == [8080, 8081]
    assert ask("resolve", "db", "--one", "-o", "json").json["port"] == 5432
    assert ask("resolve", "web", "--one").out in ("127.0.0.1:8080\n", "[fd00::5]:8081\n")
    assert ask("resolve", "db", "--wait", "5s").out == "127.0.0.1:5432\n"


def test_resolve_with_a_preference(at_a: Agent, ask: Ask) -> None:
    """Instances with more matches in their meta or node labels come first."""
    a, b = "127.0.0.1:8080\n", "[fd00::5]:8081\n"

    assert ask("resolve", "web", "--prefer", "rack=rack-b").out == b + a
    assert ask("resolve", "web", "--prefer", "zone=a").out == a + b
    assert ask("resolve", "web", "--prefer", "zone=nope").out == a + b
    both = ("--prefer", "zone=a", "--prefer", "scheme=https", "--prefer", "rack=rack-b")
    assert ask("resolve", "web", *both).out == a + b
    assert (
        ask("resolve", "web", "--prefer", "rack=rack-b", "--one", "-o", "url").out == f"tcp://{b}"
    )
    with Disco(at_a.socket, timeout=ANSWER_SECONDS) as disco:
        assert {disco.resolve("web", prefer={"rack": "rack-b"}).node for _ in range(9)} == {"b"}


def test_resolve_the_nearest(pair: Pair, ask: Ask) -> None:
    """Each node prefers its own instance."""
    here, there = "127.0.0.1:8080\n", "[fd00::5]:8081\n"
    a, b = (("resolve", "web", "--near", "--socket", agent.socket) for agent in pair)

    assert (ask(*a).out, ask(*b).out) == (here + there, there + here)
    assert {ask(*b, "--one").out for _ in range(9)} == {there}
    with Disco(pair[1].socket, timeout=ANSWER_SECONDS) as disco:
        assert {disco.resolve("web", near=True).node for _ in range(9)} == {"b"}
    assert ask(*b, "--prefer", "zone=a").out == here + there


def test_resolve_of_nothing_is_1(at_a: Agent, ask: Ask) -> None:
    """The exit code is 1, with --wait after its time; `--timeout` gives 124."""
    assert ask("resolve", "nope").code == 1
    assert ask("resolve", "nope", "-o", "json").json == []
    assert ask("resolve", "nope", "--one", "-o", "json").out == ""
    assert ask("resolve", "nope", "--wait", "100ms").code == 1
    assert ask("resolve", "nope", "--wait", "1h", "--timeout", "100ms").code == 124
    assert ask("resolve", "nope", "--wait", "100ms", "--timeout", "1h").code == 1


def test_an_id_is_named_in_full_or_as_far_as_it_fits_one(pair: Pair, ask: Ask) -> None:
    """Instances of this node are preferred. Several are an error that names them all."""
    a, b = pair
    for name in ("web/web-8081@b", "web/web-8081", "web-8081"):
        assert ask("get", name, "--socket", a.socket, "-o", "name").out == "web/web-8081@b\n"
    assert ask("get", "main", "--socket", a.socket, "-o", "name").out == "db/main@a\n"
    assert ask("get", "main", "--socket", b.socket, "-o", "name").out == "db/main@b\n"
    assert ask("get", "nope", "--socket", a.socket).code == 1
    wrong = ask("get", "web/web-8081@a", "--socket", a.socket)
    assert wrong.code == 1
    assert wrong.err.endswith("; the service web has web/web-8080@a, web/web-8081@b\n")
    assert ask("get", "a b", "--socket", a.socket, "-o", "json").error["field"] == "id"
    with Disco(a.socket, timeout=ANSWER_SECONDS) as disco:
        other = disco.register("other", id="web-8080", static=True)
        several = ask("get", "web-8080", "--socket", a.socket)
        other.close()

    assert several.code == 2
    assert "web/web-8080@a" in several.err
    assert "other/web-8080@a" in several.err


def test_a_service_names_its_only_instance(pair: Pair, ask: Ask) -> None:
    """The only one of this node comes first, then the only one of the cluster."""
    a, b = pair
    assert ask("get", "web", "--socket", a.socket, "-o", "name").out == "web/web-8080@a\n"
    assert ask("get", "web", "--socket", b.socket, "-o", "name").out == "web/web-8081@b\n"
    assert ask("get", "web@b", "--socket", a.socket, "-o", "name").out == "web/web-8081@b\n"
    with Disco(a.socket, timeout=ANSWER_SECONDS) as disco:
        second = disco.register("web", port=8082, static=True)
        several = ask("get", "web", "--socket", a.socket)
        to_change = ask("update", "web", "--tag", "x", "--socket", a.socket)
        second.close()

    assert several.code == 1
    assert several.err == (
        "discoctl: web has 3 instances, name one: web/web-8080@a, web/web-8082@a, web/web-8081@b\n"
    )
    assert to_change.code == 2
    assert to_change.err == (
        "discoctl: web has 2 instances on this node, name one: web/web-8080@a, web/web-8082@a\n"
    )


def nonsense(operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
    """Answer with an invalid message."""
    return [(number, 0, ["nonsense", operation, arguments])]


@pytest.mark.parametrize(
    "args",
    [
        *(["list"], ["list", "web"], ["services"], ["members"], ["get", "web-1"]),
        *(["resolve", "web"], ["resolve", "web", "--one"]),
    ],
    ids=" ".join,
)
def test_a_partial_answer_is_5(args: list[str], stub_socket: str, ask: Ask) -> None:
    """The answer goes to stdout, a remark to stderr, and the exit code is 5."""
    with Stub(stub_socket, unready):
        answer = ask(*args)

        assert answer.code == 5
        assert "web" in answer.out or "10.0.0.1:80" in answer.out or "alive" in answer.out
        assert answer.err.startswith("discoctl: the agent is not ready yet")
        assert ask(*args, "-q") == (5, "", "")


def test_nothing_found_yet_is_5_too(stub_socket: str, ask: Ask) -> None:
    """The exit code is 5 here as well: a missing instance may exist nevertheless."""
    with Stub(stub_socket, unready):
        assert ask("list", "nope").code == 5
        assert ask("resolve", "nope", "-o", "json")[:2] == (5, "[]\n")
        assert ask("resolve", "nope", "--one", "-o", "json")[:2] == (5, "")


def test_a_node_s_state_shows_on_its_instances(stub_socket: str, ask: Ask) -> None:
    """An instance of a restarting node is usable."""
    with Stub(stub_socket, unready):
        assert ask("list", "web", "-o", "json").json[0]["state"] == "restarting"


def test_the_status_of_an_overloaded_agent(stub_socket: str, ask: Ask) -> None:
    with Stub(stub_socket, overloaded):
        shown = ask("status", "--utc").out
    assert "overloaded since 2026-01-01T00:00:00.000Z, up to 1.5s behind" in shown


def test_an_agent_that_may_be_cut_off(stub_socket: str, ask: Ask) -> None:
    """`resolve` exits with 5 and prints the age of the answer, unless --stale-ok is given."""
    with Stub(stub_socket, isolated):
        answer = ask("resolve", "web")
        assert (answer.code, answer.out) == (5, "10.0.0.1:80\n")
        assert answer.err == (
            "discoctl: most other nodes are silent, so this agent may be cut off: "
            "the answer may be 6.2s old\n"
        )
        assert ask("resolve", "web", "-q") == (5, "", "")
        assert ask("resolve", "nope").code == 5
        assert ask("resolve", "web", "--stale-ok", "--one").code == 0
        assert ask("resolve", "nope", "--stale-ok").code == 1
        assert ask("list", "web").code == 0
        assert "isolated since 2026-01-01T00:00:00.000Z" in ask("status", "--utc").out


def test_nonsense_is_7(stub_socket: str, ask: Ask) -> None:
    """The error is a sentence, not a traceback."""
    with Stub(stub_socket, nonsense):
        answer = ask("members", "-o", "json")

        assert (answer.code, answer.error["kind"]) == (7, "protocol")


@pytest.mark.parametrize("more", [(), ("--key", "k"), ("--wait", "5s"), ("--failover",)])
def test_resolve_by_tags(at_a: Agent, ask: Ask, more: tuple[str, ...]) -> None:
    assert len(ask("resolve", "web", "--tag", "v2", *more).out.split()) == 2
    assert ask("resolve", "web", "--tag", "blue", "--tag", "v2", *more).out == "127.0.0.1:8080\n"


def test_resolve_by_a_tag_that_none_has(at_a: Agent, ask: Ask) -> None:
    answer = ask("resolve", "web", "--tag", "v1")

    assert (answer.code, answer.out) == (1, "")
    assert "no usable instance with a port and the tag v1" in answer.err
    assert ask("resolve", "web", "--tag", "v1", "--wait", "1h", "--timeout", "300ms").code == 124
    assert ask("resolve", "web", "--tag", "", "--wait", "1h").code == 2
