"""`discoctl traffic`, and what other commands say about rules, with three real agents."""

import os
import signal
import sys

import pytest

from discoagent.client import Disco
from tests.agent.harness import STEADY, Cluster, scratch_directory, start_agent
from tests.agent.users import user_name
from tests.cli.ctl import ANSWER_SECONDS, ctl
from tests.ports import free_address
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def cluster():
    with Cluster("a", "b", "c", settings=STEADY) as running:
        yield running


@pytest.fixture(autouse=True)
def disco(cluster, monkeypatch):
    """Give `api` a blue instance on `a`, and a green one on `b`. Commands ask `a`."""
    monkeypatch.setenv("DISCO_SOCKET", cluster["a"].socket)
    with (
        Disco(cluster["a"].socket, timeout=ANSWER_SECONDS) as a,
        Disco(cluster["b"].socket, timeout=ANSWER_SECONDS) as b,
    ):
        a.register("api", port=80, tags=["blue"])
        b.register("api", port=81, tags=["green"], wait_seen="all")
        yield a
        for rule in a.traffic()["rules"]:
            selector = {"tag": rule["tags"], "node": rule["node"]}
            if rule["weight"]:
                a.weight_traffic(rule["service"], None, **selector)
            else:
                a.resume_traffic(rule["service"], **selector)


@pytest.mark.quick
def test_a_pause_on_another_node_and_its_end(ask, disco):
    paused = ask("traffic", "pause", "api", "--node", "b", "--reason", "500s", "--for", "8h")
    assert paused == (0, "paused api --node b: 1 instance; applied on b\n", "")
    assert [it.node for it in disco.list("api")] == ["a"]
    assert f"paused by {user_name()} on a: 500s" in ask("get", "api/api-81@b").out
    assert "discoagent_traffic_rules 1\n" in ask("metrics").out

    assert ask("traffic", "pause", "api", "--tag", "blue").code == 4
    assert ask("traffic", "resume", "api", "--tag", "green").code == 1
    assert ask("traffic", "resume", "api", "--node", "b").out.startswith("resumed api --node b")
    assert ask("traffic", "resume", "api", "--node", "b").out.startswith("nothing to do")


def test_the_list_has_the_shares_also_of_an_empty_service(ask):
    def shares():
        table = ask("traffic", "list").out.split("\n\n")[1]
        return [it.split()[1:] for it in table.splitlines()[1:]]

    ask("traffic", "weight", "api", "19", "--tag", "blue")
    assert shares() == [
        ["blue", "passing", "19", "1", "95.0%"],
        ["green", "passing", "1", "1", "5.0%"],
    ]

    assert ask("list", "api", "-o", "wide").out.splitlines()[1].split()[7] == "19"

    forced = ask("traffic", "pause", "api", "--force")
    assert "also in force for 1 of them: weight 19 api --tag blue" in forced.err
    assert [it[-1] for it in shares()] == ["0.0%", "0.0%"]


def test_the_shares_of_instances_with_tags_of_their_own_are_grouped_by_the_rules(ask, disco):
    for number in range(19):
        disco.register("api", port=100 + number, tags=["blue", f"shard-{number}"])
    ask("traffic", "weight", "api", "4", "--tag", "blue")

    table = ask("traffic", "list").out.split("\n\n")[1]

    assert [it.split()[1:] for it in table.splitlines()[1:]] == [
        ["-", "passing", "1", "1", "1.2%"],
        ["blue", "passing", "4", "20", "98.8%"],
    ]


def test_two_nodes_are_refused_and_none_is_paused(ask, disco):
    answer = ask("traffic", "pause", "api", "--node", "a", "--node", "b")

    assert (answer.code, disco.traffic()["rules"]) == (2, [])


def test_of_many_other_rules_the_pauses_and_a_few_weights_are_named(ask, disco):
    tags = list("stuvwxyz")
    disco.register("api", port=82, tags=tags)
    for tag in tags:
        disco.weight_traffic("api", 2, tag=tag)
    disco.pause_traffic("api", tag="z")

    remarks = ask("traffic", "weight", "api", "3").err.splitlines()

    assert [it.split(": ")[-1] for it in remarks] == [
        "pause api --tag z",
        *(f"weight 2 api --tag {it}" for it in "stuv"),
        "see `discoctl traffic list`",
    ]
    assert "4 more" in remarks[-1]


def test_a_silent_node_is_exit_5_but_not_for_the_list(ask, cluster, disco):
    cluster["b"].signal(signal.SIGSTOP)
    try:
        change = disco.pause_traffic("api", tag="green", timeout=0.01)
        repeated = ask("traffic", "pause", "api", "--tag", "green", "--timeout", "2s")
        listed = ask("traffic", "list")
    finally:
        cluster["b"].signal(signal.SIGCONT)

    assert change["missing"] == [{"node": "b", "why": "silent"}]
    assert (repeated.code, listed.code) == (5, 0)
    assert "b has not confirmed" in listed.err
    wait_until(lambda: len(disco.list("api")) == 1)


def test_commands_say_that_a_rule_applies(ask):
    ask("traffic", "pause", "api", "--node", "a")
    assert ask("update", "api", "--weight", "3").err == ""
    ask("traffic", "weight", "api", "7")

    assert "a traffic rule still applies" in ask("maint", "off", "api").err
    assert "overrides this weight" in ask("update", "api", "--weight", "3").err
    assert "is paused by" in ask("register", "api", "--id", "2", "--pid", os.getpid()).err
    ask("deregister", "api/2")
    assert "is paused by" in ctl("run", "api", "--", sys.executable, "-c", WAITS_FOR_ITSELF).err


WAITS_FOR_ITSELF = """
import os, discoagent
with discoagent.Disco(timeout=30) as disco:
    next(it for it in disco.watch("api") if it.instance and it.instance.lifetime.pid == os.getpid())
"""


@pytest.mark.parametrize(
    ("typed", "named"),
    [
        ("maint on api/api-81@b", "pause api --node b"),
        ("maint off api-81", "list api"),
        ("maint on b", "pause --node b"),
        ("drain api-81", "pause api --node b"),
        ("drain c --undo", "list"),
        ("update api-81 --weight 5", "weight api 5 --node b"),
        ("update b --weight 5", "weight SERVICE 5 --node b"),
        ("update api-81 --port 5", None),
        ("maint on nope", None),
    ],
)
def test_a_change_of_another_node_names_the_traffic_command(ask, typed, named):
    error = ask(*typed.split()).err
    assert error.endswith(f"`discoctl traffic {named}`\n") if named else "traffic" not in error


def test_a_client_does_not_restore_the_weight_of_a_rule_as_its_own(own_disco, agent):
    handle = own_disco.register("db", port=1, weights={"passing": 5, "warning": 2})
    own_disco.weight_traffic("db", 19)
    handle.update(port=2)

    agent.stop()
    agent.start()
    handle.update(port=3)
    own_disco.weight_traffic("db", None)

    assert own_disco.get("db").weights == {"passing": 5, "warning": 2}


def test_other_spellings_are_named(ask, disco):
    remark = "not selected, because the letter case differs: API,Blue\n"
    disco.register("API", port=82, tags=["blue"])
    disco.register("api", port=83, tags=["Blue"])

    paused = ask("traffic", "pause", "api", "--tag", "blue")
    assert (paused.code, paused.err) == (0, f"discoctl: {remark}")
    missed = ask("traffic", "weight", "api", "2", "--tag", "GREEN")
    assert (missed.code, "case differs: green\n" in missed.err) == (1, True)
    assert ask("traffic", "weight", "api", "2", "--tag", "green").err == ""


@pytest.mark.parametrize(
    ("seeds", "code"), [(["other"], 5), (["own", "other"], 5), (["own"], 0), ([], 0)], ids=str
)
def test_a_pause_on_an_agent_that_is_alone(ask, monkeypatch, seeds, code):
    endpoints = {it: free_address() for it in ("own", "other")}
    join = [endpoints[it] for it in seeds]
    with (
        scratch_directory() as directory,
        start_agent(directory, bind=endpoints["own"], join=join) as agent,
    ):
        monkeypatch.setenv("DISCO_SOCKET", agent.socket)

        paused = ask("traffic", "pause", "shop", "--in-advance")

        assert (paused.code, "a is alone" in paused.err) == (code, bool(code))


@pytest.mark.root
def test_root_names_the_user_behind_sudo(ask, disco, monkeypatch):
    def author(sudo_user):
        monkeypatch.setenv("SUDO_USER", sudo_user)
        assert ask("traffic", "pause", "api", "--node", "b").code == 0
        return disco.traffic()["rules"][0]["by"]

    assert author("alice") == "root (sudo alice) on a"
    assert "paused by root (sudo alice) on a" in ask("why", "api-81").out
    assert author("x) on b\n") == author("\udcff") == author("root") == "root on a"


@pytest.mark.parametrize("size", [300, 20_000])
def test_a_long_tag_is_refused_with_the_limit_of_a_rule(ask, size):
    answer = ask("traffic", "pause", "api", "--tag", "x" * size)

    assert (answer.code, "must be 1 to 256 bytes" in answer.err) == (2, True)
