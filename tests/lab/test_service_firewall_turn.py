"""The manual's advice for a turn that changes a firewall which keeps established connections."""

from contextlib import ExitStack

import pytest

from tests.lab.installed import BY_NAME
from tests.lab.netlab import NetLab
from tests.lab.test_service_turns import boot_host
from tests.lab.waiting import until

pytestmark = [pytest.mark.lab, pytest.mark.release_only]

STATEFUL = """
table inet closed {
  chain input {
    type filter hook input priority 0
    iif lo accept
    ct state established,related accept
    reject
  }
}
"""


def test_a_restart_of_the_agent_reveals_it():
    with NetLab(2) as lab, ExitStack() as stack:
        peer, host = (boot_host(stack, lab, it, {"/etc/closed.nft": STATEFUL}) for it in lab.hosts)
        for each in (peer, host):
            each.check("systemctl", "start", "discoagent")
        host.told("converged", "--wait=1m")
        work = "nft -f /etc/closed.nft && systemctl restart discoagent"
        turn = ("discoctl", "turn", "--drain=0s", "--back-within=40s", "--", "sh", "-c")

        done = host.run(*BY_NAME, *turn, f"PATH=$PATH:/usr/sbin; {work}")

        assert (done.returncode, "until a peer can reach" in done.stderr) == (5, True), done.stderr
        assert peer.turns() == {"h2"}
        host.check("nft", "flush", "ruleset")
        until(lambda: peer.turns() == set(), "the turn to end")
