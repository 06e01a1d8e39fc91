"""The guide's script deploys twice in a row while a host is down, and fails safely."""

import os
import random
import signal
import subprocess
from itertools import cycle, islice, product

import pytest

from discoagent.client import Disco
from tests.agent.harness import Cluster
from tests.cli.ctl import ANSWER_SECONDS, environment
from tests.manual.documents import BLOCK, MANUAL
from tests.processes import write_discoctl
from tests.soak import in_soak
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

OWN_COMMANDS = """
on() { node=$1; shift; discoctl --socket "$(dirname "$DISCO_SOCKET")/$node.sock" "$@" -q; }
start_version() { for it in a b; do on $it register shop --id "$1" --tag "$1" --static; done; }
stop_version() { for it in a b; do on $it deregister "shop/$1"; done; }
judge_canary() { discoctl traffic list shop | grep -E "^shop +$new +passing +1 +2 +5.0%"; }
"""


def deploy(tmp_path, socket, old, new, overrides="", *, service="shop"):
    """Run the guide's script, and return its exit code."""
    text = (MANUAL / "traffic.md").read_text(encoding="utf-8")
    (script,) = (it[2] for it in BLOCK.finditer(text) if it[1] == "sh")
    variables = environment(PATH=f"{tmp_path}/bin:{os.environ['PATH']}", DISCO_SOCKET=socket)
    command = ["sh", "-c", f"{OWN_COMMANDS}{overrides}\n{script}", "deploy", service, old, new]
    return subprocess.run(command, env=variables, check=False).returncode


def test_two_deployments_with_a_host_down(tmp_path):
    write_discoctl(tmp_path / "bin")
    with Cluster("a", "b", "c") as cluster, cluster["a"].raw() as a:
        for agent in cluster.agents.values():
            with agent.raw() as raw:
                raw.register("shop", id="blue", tags=["blue"], lifetime=["static"])
        wait_until(lambda: len(a.list("shop")) == 3)
        cluster["c"].stop(signal.SIGKILL)

        for old, new in (("blue", "green"), ("green", "blue")):
            assert deploy(tmp_path, cluster["a"].socket, old, new) == 0
            assert [it.id for it in a.list("shop", usable=True)] == [new, new]


WAIT_FAILS = 'discoctl() { [ "$1" != wait ] && command discoctl "$@"; }'
OLD_CRASHES = 'judge_canary() { on a deregister "shop/$old"; }; stop_version() { :; }'
BOTH_FAIL = 'judge_canary() { on a deregister "shop/$old"; false; }'
INTERRUPTED = "judge_canary() { kill $$; }"


@pytest.mark.parametrize(
    ("old", "overrides", "code", "usable", "paused"),
    [
        pytest.param("bleu", "", 1, {"blue"}, [], id="unknown old colour"),
        pytest.param("blue", WAIT_FAILS, 1, {"blue"}, [["green"]], id="too few new instances"),
        pytest.param("blue", OLD_CRASHES, 0, {"green"}, [["blue"]], id="old colour crashes"),
        pytest.param("blue", BOTH_FAIL, 4, {"green"}, [], id="the rollback is refused"),
        pytest.param("blue", INTERRUPTED, 1, {"blue"}, [["green"]], id="interrupted"),
    ],
)
def test_a_disturbed_deployment(tmp_path, *, old, overrides, code, usable, paused):
    write_discoctl(tmp_path / "bin")
    with (
        Cluster("a", "b") as cluster,
        Disco(cluster["a"].socket, timeout=ANSWER_SECONDS) as disco,
    ):
        disco.register("shop", id="blue", tags=["blue"], static=True)

        assert deploy(tmp_path, cluster["a"].socket, old, "green", overrides) == code

        assert {it.id for it in disco.list("shop")} == usable
        assert [it["tags"] for it in disco.traffic()["rules"]] == paused


STEPS = ("start_version", "judge_canary", "stop_version")
OTHER = {"blue": "green", "green": "blue"}


@pytest.mark.release_only
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize(("services", "runs"), [(1, 4), in_soak(100, 300)])
def test_many_deployments_leave_one_rule_for_each_service(tmp_path, services, runs):
    write_discoctl(tmp_path / "bin")
    rng, own = random.Random(4), {"passing": 3, "warning": 1}
    serving = {f"shop{it}": "blue" for it in range(services)}
    with Cluster("a") as cluster, Disco(cluster["a"].socket, timeout=ANSWER_SECONDS) as disco:
        for service, colour, port in product(serving, OTHER, (1, 2)):
            name = f"{colour}{port}"
            disco.register(service, id=name, port=port, tags=[colour], weights=own, static=True)

        for service in islice(cycle(list(serving)), runs):
            old, failing = serving[service], rng.choice((*STEPS, None, None, None))
            steps = "".join(f"{it}() {{ {str(it != failing).lower()}; }}\n" for it in STEPS)

            code = deploy(tmp_path, cluster["a"].socket, old, OTHER[old], steps, service=service)

            assert code == (1 if failing else 0)
            if failing in (None, "stop_version"):
                serving[service] = OTHER[old]
            rules = [(it["action"], it["tags"]) for it in disco.traffic(service)["rules"]]
            assert rules == [("pause", [OTHER[serving[service]]])]
            usable = [(it.tags, it.weights) for it in disco.list(service)]
            assert usable == [((serving[service],), own)] * 2
