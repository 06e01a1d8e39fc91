"""The guide's script deploys twice in a row, while a host is down."""

import os
import signal
import subprocess

from tests.agent.harness import Cluster
from tests.cli.ctl import environment
from tests.manual.documents import BLOCK, MANUAL
from tests.processes import write_discoctl
from tests.waiting import wait_until

OWN_COMMANDS = """
on() { node=$1; shift; discoctl --socket "$(dirname "$DISCO_SOCKET")/$node.sock" "$@" -q; }
start_version() { for it in a b; do on $it register shop --id "$1" --tag "$1" --static; done; }
stop_version() { for it in a b; do on $it deregister "shop/$1"; done; }
judge_canary() { discoctl traffic list shop | grep -E "^shop +$new +passing +1 +2 +5.0%"; }
"""


def test_two_deployments_with_a_host_down(tmp_path):
    text = (MANUAL / "traffic.md").read_text(encoding="utf-8")
    (script,) = (it[2] for it in BLOCK.finditer(text) if it[1] == "sh")
    write_discoctl(tmp_path / "bin")
    with Cluster("a", "b", "c") as cluster, cluster["a"].raw() as a:
        for agent in cluster.agents.values():
            with agent.raw() as raw:
                raw.register("shop", id="blue", tags=["blue"], lifetime=["static"])
        wait_until(lambda: len(a.list("shop")) == 3)
        cluster["c"].stop(signal.SIGKILL)
        path = f"{tmp_path}/bin:{os.environ['PATH']}"
        variables = environment(PATH=path, DISCO_SOCKET=cluster["a"].socket)

        for old, new in (("blue", "green"), ("green", "blue")):
            subprocess.run(
                ["sh", "-c", OWN_COMMANDS + script, "deploy", old, new], env=variables, check=True
            )
            assert [it.id for it in a.list("shop", usable=True)] == [new, new]
