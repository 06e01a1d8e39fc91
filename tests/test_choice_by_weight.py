"""Weights decide the shares of calls without a key, and can be changed while an instance runs."""

import json
import math
import shutil
from collections import Counter
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from dataclasses import replace
from io import StringIO

import pytest

from discoagent import Disco, InvalidRequest
from discoagent.cli import main
from discoagent.cli.commands.render.template import weighted
from discoagent.client import choice
from discoagent.client.choice import Shares, choose, in_order, shuffled
from tests.agent.harness import Cluster
from tests.cli.ctl import started
from tests.client.test_choice import WEB
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


def instances(*weights, state="warning"):
    return [
        replace(WEB, port=port, state=state, weights={"passing": 7, "warning": weight})
        for port, weight in enumerate(weights)
    ]


def discoctl(agent, line):
    """Return the exit code, and the JSON that the command prints."""
    argv = ["--socket", agent.socket, "--timeout", f"{DEADLINE}s", *line.split(), "-o", "json"]
    with redirect_stdout(StringIO()) as out, redirect_stderr(out):
        code = main.main(argv, standalone_mode=False)
    return code, json.loads(out.getvalue())


def assert_share(count, calls, share):
    """Allow 6.5 standard deviations, which chance exceeds less than once in 10**8 runs."""
    assert abs(count - calls * share) <= 6.5 * math.sqrt(calls * share * (1 - share))


@pytest.fixture(scope="module")
def agent():
    with Cluster("a") as cluster:
        assert discoctl(cluster["a"], "register web --port 1 --static --weight 19")[0] == 0
        assert discoctl(cluster["a"], "register web --port 2 --static")[0] == 0
        yield cluster["a"]


@pytest.mark.parametrize(
    ("weights", "state", "percent"),
    [
        ((19, 1), "warning", [95, 5]),
        ((0, 3, 0, 1, 0), "warning", [0, 75, 0, 25, 0]),
        ((0, 0), "warning", [50, 50]),
        ((19, 0), "passing", [50, 50]),
        ((19, 0), "restarting", [50, 50]),
    ],
)
def test_shares_follow_the_weight_of_the_present_state(weights, state, percent):
    found = instances(*weights, state=state)
    shares = Shares(found)

    drawn = Counter(shares.draw(it / 100).port for it in range(100))
    firsts = Counter(shuffled(found)[0].port for _ in range(5000))

    assert [drawn[it.port] for it in found] == percent
    assert percent[shares.draw(math.nextafter(1, 0)).port]
    for it in found:
        assert_share(firsts[it.port], 5000, percent[it.port] / 100)


def test_the_state_comes_before_a_weight_that_does_not_outweigh_it():
    found = [*instances(1, 1, 1), WEB]

    assert choose(found) is in_order(shuffled(found), (), ())[0] is WEB
    assert len(choice.best([*instances(2), WEB])) == 2


@pytest.mark.parametrize(
    ("weights", "most", "written"),
    [
        ((65535, 1, 0), None, [65535, 1, 0]),
        ((65535, 16384, 1, 0), 256, [256, 64, 1, 0]),
        ((19, 1), 256, [19, 1]),
        ((0, 0), 256, [1, 1]),
        ((), 256, []),
    ],
)
def test_the_weights_of_a_template(weights, most, written):
    assert [weight for _, weight in weighted(instances(*weights), most)] == written


@pytest.mark.release_only
@pytest.mark.parametrize("way", ["library", "http"])
def test_a_canary_gets_its_share(agent, way):
    with ExitStack() as stack:
        if way == "http":
            door = stack.enter_context(HttpDoor(agent.socket))
            ports = [door.ask("/v1/resolve/web").json[0]["port"] for _ in range(1500)]
        else:
            disco = stack.enter_context(Disco(agent.socket, timeout=DEADLINE))
            ports = [disco.resolve("web").port for _ in range(1500)]

    assert_share(ports.count(2), 1500, 0.05)


@pytest.mark.quick
def test_a_canary_gets_its_share_from_discoctl(agent, monkeypatch):
    """A command is slow, so evenly spaced numbers stand in for the random ones."""
    ports = []
    for step in range(40):
        monkeypatch.setattr(choice, "random", lambda step=step: (step + 0.5) / 40)
        ports.append(discoctl(agent, "resolve web --one")[1]["port"])

    assert Counter(ports) == {1: 38, 2: 2}


@pytest.mark.parametrize("weight", [0, -1, 65536, 1.5, True, "3"])
def test_a_bad_weight_gets_the_range(agent, weight):
    with agent.raw() as raw:
        refusal = raw.refusal("update", id="web-1", weight=weight)
    with Disco(agent.socket) as disco, pytest.raises(InvalidRequest) as raised:
        disco.update("web-1", weight=weight)

    for error in (refusal, raised.value):
        assert error.field == "weight"
        assert "from 1 to 65535" in error.message


@pytest.mark.parametrize("command", ["register web --static", "update web-1", "run web"])
@pytest.mark.parametrize("weight", [0, 65536])
def test_a_bad_flag_gets_the_range(agent, command, weight):
    code, printed = discoctl(agent, f"{command} --weight {weight}")

    assert code == 2
    assert "from 1 to 65535" in printed["error"]["message"]


def test_an_updated_weight_outlasts_restarts_under_run():
    with Cluster("a") as cluster:
        at = ("--socket", cluster["a"].socket)
        with started("run", "web", *at, "--weight", "3", "--", "sleep", "600"):
            (web,) = wait_until(lambda: discoctl(cluster["a"], "list web")[1])
            assert web["weights"] == {"passing": 3, "warning": 1}
            discoctl(cluster["a"], "update web --weight 8")

            for _ in range(2):
                cluster["a"].stop()
                cluster.start("a")
                assert discoctl(cluster["a"], "get web")[1]["weights"]["passing"] == 8


def test_a_handle_brings_its_last_weight_to_an_agent_without_state():
    """The first update is of a draft. Neither changes the `warning` weight or other extras."""
    with Cluster("a") as cluster, Disco(cluster["a"].socket, require=False) as disco:
        cluster["a"].stop()
        web = disco.register("web", weights={"passing": 2, "warning": 0}, display_name="Web")
        assert web.update(weight=3).weights == {"passing": 3, "warning": 0}

        for weight in (3, 4):
            shutil.rmtree(cluster.directory / "a.state")
            cluster.start("a")
            (found,) = wait_until(lambda: discoctl(cluster["a"], "list web")[1])
            assert found["weights"] == {"passing": weight, "warning": 0}
            assert web.update(weight=4).display_name == "Web"
            if weight == 3:
                cluster["a"].stop()
