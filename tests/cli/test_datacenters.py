"""`discoctl` and the library in east, asking west: while it answers, is silent, and returns."""

import json
import shlex
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
from jsonschema import Draft202012Validator

from discoagent import DatacenterUnreachable, Disco, InvalidRequest, NoInstance, TimeoutExpired
from discoagent.cli import completion, main
from discoagent.cli.command import COMPLETE_VARIABLE, GlobalOptions
from discoagent.cli.commands.schema import schema_of
from discoagent.client import Spec, calls
from tests.agent.sites import Sites
from tests.cli.ctl import ANSWER_SECONDS, line, remark, started
from tests.client.conftest import connect  # noqa: F401 - a fixture
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

DB = "10.1.0.1:5432\n"
TEMPLATE = "{% for it in service('NAME', dc='west') %}\n{{ it | hostport }}\n{% endfor %}\n"


def client(sites, name):
    return Disco(sites[name]["a"].socket, timeout=ANSWER_SECONDS)


def until_answered(holds):
    def answer():
        with suppress(DatacenterUnreachable):
            return holds()

    wait_until(answer)


def fill(sites):
    """East has web, and db without a port; west has db, web, and the unexported hidden."""
    with client(sites, "east") as east, client(sites, "west") as west:
        east.register("web", port=80, address="10.0.0.1", static=True)
        east.register("db", static=True)
        west.register("db", port=5432, address="10.1.0.1", tags=["v2"], static=True)
        west.register("web", port=81, address="10.1.0.1", static=True)
        west.register("hidden", port=1, static=True)
        west.track("room", "alice", static=True)
        until_answered(lambda: east.list("db", dc="west") and east.presence("room", dc="west"))


def open_views(sites):
    """Make the first queries, for whose answers the agent waits only briefly."""
    with client(sites, "east") as east:
        until_answered(lambda: len(east.list(dc="west")) == len(east.services(dc="west")) == 2)
        until_answered(lambda: east.presence(dc="west"))
        until_answered(lambda: east.list("db", filter=calls.WITH_PORT, failover=True))
        until_answered(lambda: not east.list("hidden", dc="west"))


def template(directory, service):
    path = directory / "list.j2"
    path.write_text(TEMPLATE.replace("NAME", service))
    return str(path)


@pytest.fixture(scope="module")
def shared():
    remote = {"stale_after": f"{ANSWER_SECONDS}s"}
    with Sites("east", "west", export=("db", "web", "new-*"), remote=remote) as sites:
        fill(sites)
        open_views(sites)
        yield sites


@pytest.fixture
def sites(shared, monkeypatch):
    monkeypatch.setenv("DISCO_SOCKET", shared["east"]["a"].socket)
    return shared


@pytest.fixture
def own_sites(monkeypatch):
    """Return a function that starts datacenters which the test may disturb."""
    with ExitStack() as stack:

        def start(**remote):
            sites = stack.enter_context(
                Sites("east", "west", remote={"stale_after": "3s", **remote})
            )
            monkeypatch.setenv("DISCO_SOCKET", sites["east"]["a"].socket)
            fill(sites)
            return sites

        yield start


@pytest.fixture
def say(ask):
    return lambda words: ask(*shlex.split(words))


@pytest.mark.quick
def test_queries(sites, say):
    assert say("list --dc west -o name").out == "db/db-5432@a\nweb/web-81@a\n"
    assert say("list web --dc EAST --near -o name").out == "web/web-80@a\n"
    assert say("services --dc west -o name").out == "db\nweb\n"
    assert say("resolve db --dc west --wait 30s") == (0, DB, "")
    assert "Datacenter: west\n" in say("get db --dc west").out
    assert say("presence --dc west -o name").out == "room\n"
    assert say("presence room --dc west -o name").out == "alice\n"
    assert [it["datacenter"] for it in say("wait db --dc west -o json").json] == ["west"]
    assert say("watch db --dc west --count 0 -o name") == (0, "db/db-5432@a\n", "")
    assert say("watch --topic room --dc west --count 0 -o name").out == "alice\n"


@pytest.mark.parametrize("command", ["list", "resolve", "get"])
def test_what_is_not_exported_does_not_exist(sites, say, command):
    assert say(f"{command} hidden --dc west")[:2] == (1, "")


@pytest.mark.parametrize("command", ["list", "resolve", "get"])
def test_a_hint_names_the_datacenter_that_has_the_answer(sites, say, command):
    there = say(f"{command} nope --dc west").err

    assert "; on a host of datacenter west, `discoctl why nope`" in there
    assert command == "list" or "`discoctl list --all --dc west" in there
    assert "; `discoctl why nope`" in say(f"{command} nope --dc EAST").err


@pytest.mark.parametrize(
    "command", ["list", "resolve db", "get db", "wait db", "watch", "presence"]
)
def test_an_unknown_datacenter(sites, say, command):
    code, _, err = say(f"{command} --dc north")

    assert code == 2
    assert "east, west" in err


@pytest.mark.quick
def test_failover(sites, say):
    """An instance without a port does not keep it here."""
    assert say("resolve web --failover") == (0, "10.0.0.1:80\n", "")
    assert say("resolve db --failover --wait 30s") == (
        0,
        DB,
        "discoctl: db has no usable instance here; datacenter west answers\n",
    )
    assert say("resolve hidden --failover --wait 100ms").code == 1


def test_datacenters_and_gateways_are_shown(sites, say):
    found = say("datacenters -o json").json
    Draft202012Validator(schema_of("datacenters")).validate(found)
    status, metrics = say("status").out, say("metrics").out

    assert [(it["name"], it["state"]) for it in found] == [("east", "local"), ("west", "reachable")]
    assert say("datacenters").out.splitlines()[2].split()[:2] == ["west", "reachable"]
    assert "Datacenter: east\n" in status
    assert "Gateways: g1\n" in status
    assert [it.split()[-1] for it in say("members").out.splitlines()] == ["GATEWAY", "-", "yes"]
    assert 'discoagent_datacenter_state{datacenter="west",state="reachable"} 1\n' in metrics
    assert 'discoagent_datacenter_state{datacenter="west",state="stale"} 0\n' in metrics
    assert 'discoagent_datacenter_gateways{datacenter="west"} 1\n' in metrics
    assert 'discoagent_datacenter_rtt_seconds{datacenter="west"} ' in metrics
    assert 'discoagent_datacenter_heard_seconds{datacenter="west"} ' in metrics


def test_nothing_is_shown_without_a_gateway(disco, say):
    assert say("datacenters -o name").out == "dc1\n"
    for command in ("status", "members -o wide", "metrics"):
        shown = say(command).out.lower()
        assert "gateway" not in shown
        assert "datacenter" not in shown


def test_completion(sites, monkeypatch, capsys):
    monkeypatch.setenv(COMPLETE_VARIABLE, "bash_complete")

    def completed(typed):
        monkeypatch.setenv("COMP_LINE", f"discoctl {typed}")
        completion.answer(main, COMPLETE_VARIABLE, GlobalOptions())
        return capsys.readouterr().out.split()

    wait_until(lambda: completed("list --dc w") == ["plain,west"])
    wait_until(lambda: completed("get --dc west db") == ["plain,db/db-5432@a"])


@pytest.mark.parametrize("require", [True, False])
def test_the_library(sites, connect, require):  # noqa: F811 - the fixture
    with connect(timeout=ANSWER_SECONDS, require=require) as disco:
        assert (disco.resolve("web", dc="west").port, disco.remote) == (81, "west")
        assert (disco.resolve("web", failover=True).port, disco.remote) == (80, None)
        assert disco.resolve("db", tag="v2", failover=True).datacenter == "west"
        assert [it.port for it in disco.wait("db", dc="west")] == [5432]
        assert disco.wait("db", tag="v1", gone=True, dc="west") == []
        assert 'datacenter="west"' in disco.metrics()
        with pytest.raises(NoInstance):
            disco.resolve("db", tag="v1", failover=True)
        with pytest.raises(TimeoutExpired, match="db: 1 of 1 instances are usable"):
            disco.wait("db", 2, dc="west", timeout=0.3)
        with pytest.raises(InvalidRequest, match="from_token"):
            disco.watch(dc="west", from_token="1")


def test_a_key_orders_the_instances_of_the_datacenter_that_answers(sites):
    with client(sites, "west") as west, Disco(timeout=ANSWER_SECONDS) as disco:
        west.register_many([Spec("new-keyed", port) for port in range(1, 6)])
        disco.wait("new-keyed", 5, dc="west", timeout=ANSWER_SECONDS)

        for key in "abcdefgh":
            there = west.resolve("new-keyed", key=key).name
            assert disco.resolve("new-keyed", key=key, dc="west").name == there
            assert disco.resolve("new-keyed", key=key, failover=True).name == there


def test_render_follows_west(sites, tmp_path):
    out = tmp_path / "out"
    with client(sites, "west") as west:
        new = west.register("new-1", port=1, address="10.1.0.2")
        with started("render", template(tmp_path, "new-1"), str(out)):
            wait_until(lambda: out.exists() and out.read_text() == "10.1.0.2:1\n")
            new.update(port=2)
            wait_until(lambda: out.read_text() == "10.1.0.2:2\n")


def test_render_keeps_an_empty_service_of_west_and_follows_its_namesake(sites, tmp_path):
    source, out = tmp_path / "both.j2", tmp_path / "out"
    source.write_text("{{ service('new-4')[0].port }} {{ service('new-4', dc='west')[0].port }}")
    with client(sites, "east") as east, client(sites, "west") as west:
        here, there = east.register("new-4", port=1), west.register("new-4", port=2)
        with started("render", str(source), str(out), "--allow-empty", "1h") as render:
            assert remark(render).endswith("is written")
            there.close()
            assert remark(render).endswith("no instances of new-4 in west")
            here.update(port=3)
            wait_until(lambda: out.read_text() == "3 2")


def test_wait_for_a_node_of_west(sites, say):
    assert say("wait db --dc west --node a -o name").out.startswith("db/db-5432@a")
    assert say("wait db --dc west --node other --gone").code == 0


@pytest.mark.release_only
def test_the_agent_restarts(own_sites):
    """Meanwhile the last answers stay apart; afterwards watches have only what has changed."""
    sites = own_sites(hide_after="1h")
    with (
        client(sites, "west") as west,
        Disco(timeout=ANSWER_SECONDS, require=False) as disco,
        disco.watch(dc="west", timeout=ANSWER_SECONDS) as remote,
        disco.watch("web", "new-3", dc="east", timeout=ANSWER_SECONDS) as own,
    ):
        for watch in (remote, own):
            next(it for it in watch if it.kind == "synced")
        assert [disco.resolve("web", dc=it).port for it in (None, "west")] == [80, 81]
        sites["east"]["a"].stop()
        assert [disco.resolve("web", dc=it).port for it in (None, "west")] == [80, 81]
        sites.start("east", "a")
        west.register("new-2", port=2)
        disco.register("new-3", port=3)

        events = [next(remote), next(own)]

    assert [(it.kind, it.instance.service) for it in events] == [
        ("added", "new-2"),
        ("added", "new-3"),
    ]


def test_stale(own_sites, say):
    sites = own_sites(hide_after="1h")
    commands = ("list db", "services", "get db", "presence room", "watch db --count 0")
    assert [say(f"{it} --dc west").code for it in commands] == [0] * len(commands)
    sites.cut()

    for command in (*commands, "resolve db"):
        wait_until(lambda: say(f"{command} --dc west").code == 5)  # noqa: B023 - called at once
        _, out, err = say(f"{command} --dc west")
        assert out
        assert err.startswith("discoctl: datacenter west is silent: the answer may be ")
    assert [it["state"] for it in say("list db --dc west -o json").json] == ["suspect"]
    assert say("resolve db --failover")[:2] == (5, DB)
    assert say("resolve db --dc west --stale-ok --wait 1h")[:2] == (0, DB)
    with started("wait", "db", "--dc", "west") as waiting:
        assert remark(waiting) == "discoctl: still waiting: datacenter west is silent"
        sites.heal()
        assert waiting.wait(ANSWER_SECONDS) == 0


def test_unreachable(own_sites, say, tmp_path):
    sites = own_sites(hide_after="4s")
    out, source = tmp_path / "out", str(tmp_path / "both.j2")
    both = "{% for it in service('web') + service('db', dc='west') %}\n{{ it.port }}\n{% endfor %}"
    Path(source).write_text(both, encoding="utf-8")
    with ExitStack() as stack:
        watching = stack.enter_context(started("watch", "db", "--dc", "west"))

        def event():
            found = json.loads(line(watching))
            Draft202012Validator(schema_of("watch")).validate(found)
            return found["kind"], found["cause"]

        assert [event(), event()] == [("added", None), ("synced", None)]
        sites.cut()
        assert event() == ("removed", "dc-unreachable")

        for command in ("list db", "resolve db", "get db", "watch db"):
            code, shown, err = say(f"{command} --dc west")
            assert (code, shown) == (5, "")
            assert "west" in err
        assert say("resolve db --failover -o json").error["kind"] == "dc-unreachable"
        assert say("wait db --gone --dc west --timeout 500ms").code == 124
        with client(sites, "east") as east, pytest.raises(DatacenterUnreachable):
            east.list("db", dc="west")
        rendering = stack.enter_context(started("render", source, str(out)))
        waiting = stack.enter_context(started("wait", "db", "--dc", "west"))
        assert "stays as it is" in remark(rendering)
        assert "still waiting" in remark(waiting)
        assert not out.exists()
        assert "west is still unreachable: its instances are left out" in remark(rendering)
        wait_until(lambda: out.exists() and out.read_text() == "80\n")
        with client(sites, "east") as east:
            east.register("web", port=82, static=True)
        wait_until(lambda: out.read_text() == "80\n82\n")
        once = tmp_path / "once"
        assert say(f"render {source} {once} --once --timeout 500ms").code == 5
        assert not once.exists()
        sites["east"]["a"].stop()
        sites.start("east", "a")
        assert "went away" in remark(watching)
        assert "is back" in remark(watching)
        sites.heal()

        assert event()[0] == "added"
        assert waiting.wait(ANSWER_SECONDS) == 0
        wait_until(lambda: out.read_text() == "80\n82\n5432\n")
