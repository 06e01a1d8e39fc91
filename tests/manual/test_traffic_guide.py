"""The guide's script deploys twice in a row while a host is down, and fails safely."""

import os
import signal
import subprocess

import pytest

from discoagent.client import Disco
from tests.agent.harness import Cluster
from tests.cli.ctl import ANSWER_SECONDS, environment
from tests.manual.documents import BLOCK, MANUAL
from tests.processes import write_discoctl
from tests.waiting import wait_until

OWN_COMMANDS = """
on() { node=$1; shift; discoctl --socket "$(dirname "$DISCO_SOCKET")/$node.sock" "$@" -q; }
start_version() { for it in a b; do on $it register shop --id "$1" --tag "$1" --static; done; }
stop_version() { for it in a b; do on $it deregister "shop/$1"; done; }
judge_canary() { discoctl traffic list shop | grep -E "^shop +$new +passing +1 +2 +5.0%"; }
"""


def deploy(tmp_path, socket, old, new, overrides=""):
    """Run the guide's script, and return its exit code."""
    text = (MANUAL / "traffic.md").read_text(encoding="utf-8")
    (script,) = (it[2] for it in BLOCK.finditer(text) if it[1] == "sh")
    variables = environment(PATH=f"{tmp_path}/bin:{os.environ['PATH']}", DISCO_SOCKET=socket)
    command = ["sh", "-c", f"{OWN_COMMANDS}{overrides}\n{script}", "deploy", old, new]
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


@pytest.mark.parametrize(
    ("old", "overrides", "code", "usable", "paused"),
    [
        pytest.param("bleu", "", 1, {"blue"}, [], id="unknown old colour"),
        pytest.param("blue", WAIT_FAILS, 1, {"blue"}, [["green"]], id="too few new instances"),
        pytest.param("blue", OLD_CRASHES, 0, {"green"}, [["blue"]], id="old colour crashes"),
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
        assert [it["tags"] for it in disco.traffic()["rules"] if not it["weight"]] == paused
