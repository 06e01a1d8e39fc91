"""An incident, as `why`, `services --all`, `members`, `status`, `wait` and `list` explain it."""

import subprocess
from types import SimpleNamespace

import pytest

from discoagent import Check, Disco
from discoagent.errors import TimeoutExpired
from discoagent.model import instance
from discoagent.system import accounts
from tests.agent.harness import STEADY, Cluster
from tests.agent.users import user_name
from tests.cli.contract import faults
from tests.cli.ctl import ANSWER_SECONDS
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough
PAUSED = f"paused by {user_name()} on a: canary"


@pytest.fixture(scope="module")
def incident():
    """Of `cart`, one instance is paused, one has crashed, and one has gone with its node."""
    with (
        Cluster("a", "b", "c", settings=STEADY) as cluster,
        Disco(cluster["a"].socket, timeout=ANSWER_SECONDS) as a,
        Disco(cluster["b"].socket, timeout=ANSWER_SECONDS) as b,
        Disco(cluster["c"].socket, timeout=ANSWER_SECONDS) as c,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process,
    ):
        b.register("cart", id="crashed", pid=process.pid, wait_seen="all")
        for service in ("cart", "mail"):
            c.register(service, id="lost", static=True, wait_seen="all")
        a.register("cart", id="paused", static=True)
        a.pause_traffic("cart", node="a", reason="canary")
        process.kill()
        wait_until(lambda: len(a.list("cart", all=True)) == 2)
        c.leave()
        wait_until(lambda: len(a.list("cart", all=True)) == 1)
        yield cluster, a, b


@pytest.fixture(autouse=True)
def disco(incident, monkeypatch):
    cluster, a, _ = incident
    monkeypatch.setenv("DISCO_SOCKET", cluster["a"].socket)
    return a


def test_why_of_a_service_has_each_cause_and_the_failure_first(ask, disco):
    answer = ask("why", "cart")

    title, _, *rows = answer.out.splitlines()
    assert (answer.code, answer.err) == (0, "")
    assert "cart has 0 usable instances (2 ended, 1 maint)" in title
    assert [it.split()[:3] for it in rows] == [
        ["crashed", "b", "ended"],
        ["paused", "a", "maint"],
        ["lost", "c", "ended"],
    ]
    reasons = [it.split(" ago ")[1].strip() for it in rows]
    assert reasons[0] in ("exit", "exit:SIGKILL")
    assert reasons[1:] == [f"maint: {PAUSED}", "node-left"]
    assert ask("why", "--service", "cart", "-o", "json").json == disco.why_service("cart")


@pytest.mark.parametrize("words", [["Cart"], ["MAIL"], ["--service", "Cart"], ["B"]], ids=" ".join)
def test_why_suggests_a_name_in_another_letter_case(ask, words):
    answer = ask("why", *words)

    assert answer.code == 1
    assert answer.err.endswith(f"letter case matters: try `discoctl why {words[-1].lower()}`\n")


def test_why_does_not_take_an_invalid_name_for_a_nodes(ask):
    answer = ask("why", "My Svc")

    assert answer.code == 2
    assert answer.err.startswith("discoctl: name: must be ")


def test_the_json_of_why_has_the_events_of_one_instance(ask):
    events = ask("why", "cart", "-o", "json").json

    assert [(it["kind"], it["instance"]["id"]) for it in events] == [
        ("added", "paused"),
        ("updated", "paused"),
    ]


def test_a_single_instance_has_its_last_events(ask, disco):
    disco.register("single")
    for port in range(1, 13):
        disco.update("single", port=port)

    lines = ask("why", "single").out.splitlines()

    assert "single/single" in lines[0]
    assert lines[4] == "(3 earlier events; -o wide lists all)"
    assert (len(lines), lines[-1].count(":12 ")) == (15, 2)
    assert len(ask("why", "single", "-o", "wide").out.splitlines()) == 17
    assert len(ask("why", "--service", "single").out.splitlines()) == 3
    assert ask("why", "--service", "nope").code == 1


def test_only_an_actor_of_this_host_is_named(ask, monkeypatch):
    def unanswered(*_):
        raise accounts.UnansweredError("uid 1001")

    monkeypatch.setattr(instance, "unpack_actor", lambda _: instance.Owner(1_001))
    monkeypatch.setattr(accounts, "user_with", lambda *_: SimpleNamespace(pw_name="alice"))
    assert "By: uid 1001 (alice)\n" in ask("why", "cart/paused").out
    assert "By: uid 1001\n" in ask("why", "cart/crashed").out
    monkeypatch.setattr(accounts, "user_with", unanswered)
    assert "By: uid 1001\n" in ask("why", "cart/paused").out


def test_why_is_no_user_of_a_service(ask, disco):
    disco.register("unused", id="1")
    assert ask("why", "unused").code == 0
    disco.register("unused", id="2")
    assert ask("why", "unused").code == 0

    assert "socket" not in ask("lookups", "unused").out
    disco.list("unused")
    assert "socket" in ask("lookups", "unused").out


def test_a_large_service_without_instances_is_listed_in_part(ask, disco):
    assert ask("register", "batch", "--id", "expired", "--ttl", "100ms").code == 0
    for number in range(25):
        disco.register("batch", id=f"r{number:02}").close()
    wait_until(lambda: not disco.list("batch", all=True))

    answer = ask("why", "batch")

    _, _, first, *others, rest = answer.out.splitlines()
    assert (answer.code, first.split()[-1], len(others)) == (0, "lease-expired", 19)
    assert rest == "and 6 more (6 deregistered); -o wide lists all"
    assert len(ask("why", "batch", "-o", "wide").out.splitlines()) == 28


def test_a_service_without_instances_keeps_its_row(ask):
    rows = {it["service"]: it for it in ask("services", "--all", "-o", "json").json}

    assert faults(rows["mail"], "known-service") == []
    assert (rows["mail"]["total"], rows["mail"]["ended"]["cause"]) == (0, "node-left")
    assert (rows["cart"]["total"], rows["cart"]["ended"]) == (1, None)
    (row,) = (it for it in ask("services", "--all").out.splitlines() if it.startswith("mail"))
    assert row.split()[:3] + row.split()[-1:] == ["mail", "0", "0", "node-left"]
    assert "mail" not in ask("services").out
    assert ask("services", "--all", "--dc", "west").code == 2


def test_why_of_a_node_names_the_services_that_went_with_it(ask):
    assert "Lost with it: instances of cart, mail\n" in ask("why", "c").out
    assert "Lost" not in ask("why", "b").out


def test_the_pause_of_a_node_is_shown(ask, incident, disco):
    version = disco.status()["members_version"]
    disco.pause_traffic(node="b", reason="canary", duration="2h", in_advance=True)
    try:
        assert "alive (paused)" in ask("members").out.splitlines()[2]
        assert "paused" not in ask("members").out.splitlines()[1]  # only its `cart` is
        assert disco.status()["members_version"] > version  # so the doors ask again
        for words in (("why", "b"), ("status", "--socket", incident[0]["b"].socket)):
            assert f"Traffic: {PAUSED}, until " in ask(*words).out
    finally:
        disco.resume_traffic(node="b")
    assert "paused" not in ask("members").out


def test_a_wait_names_the_pause(ask, disco):
    answer = ask("wait", "cart", "--node", "a", "--timeout", "1s")

    assert answer.code == 124
    assert [PAUSED in it for it in answer.err.splitlines()] == [True, True]
    with pytest.raises(TimeoutExpired, match=PAUSED):
        disco.wait("cart", timeout=1)


def test_a_pause_does_not_hide_a_failing_check(ask, disco):
    disco.register("sick", check=Check.ttl("1h", initial="passing"))
    disco.pause_traffic("sick", reason="canary", force=True)
    assert ask("list", "--all", "sick").out.endswith(f"maint: {PAUSED}\n")

    disco.ttl("sick", "fail")

    both = f"maint: {PAUSED}; ttl: its owner reported critical\n"
    assert ask("list", "--all", "sick").out.endswith(both)
    assert both in ask("why", "sick").out
    assert disco.why_service("sick")[0]["failed"]
