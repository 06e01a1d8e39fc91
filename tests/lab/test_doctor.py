"""`discoctl doctor` on real hosts: ports that a firewall blocks, addresses, a second agent."""

import json
import subprocess
import sys
from typing import Any

import pytest

from tests.lab.cluster import PORT, Cluster, running
from tests.lab.hosts import STATE
from tests.lab.netlab import NetLab
from tests.lab.waiting import until
from tests.processes import Running

pytestmark = pytest.mark.lab
USER = "/run/user"  # where a second agent listens that a user started
FIREWALL = """
table inet firewall {{
    chain in {{
        type filter hook input priority 0
        ip saddr {source} tcp dport {{ {ports} }} drop
    }}
}}
"""


def examined(cluster: Cluster, host: int) -> tuple[int, list[Any]]:
    """Run `discoctl doctor` on a host; return its exit code and what it found."""
    ctl = [sys.executable, "-m", "discoagent.cli", "doctor", "-o", "json"]
    ran = subprocess.run(
        cluster.lab.command(host, ["env", f"XDG_RUNTIME_DIR={USER}", *ctl]),
        capture_output=True,
        text=True,
        check=False,
        timeout=30,
    )
    assert ran.stdout, ran.stderr
    return ran.returncode, json.loads(ran.stdout)


def problems(cluster: Cluster, host: int) -> dict[str, tuple[str, str]]:
    """Let a host's agent be examined; return subject -> text and advice of its problems."""
    code, rows = examined(cluster, host)
    found = [row for row in rows if row["state"] != "ok"]
    assert {row["state"] for row in found} <= {"problem"}
    assert code == (1 if found else 0)
    assert len({row["subject"] for row in found}) == len(found)
    return {row["subject"]: (row["text"], row["advice"]) for row in found}


def second_agent(cluster: Cluster, *flags: str) -> Running:
    """Start another agent on host 1, on other ports, and wait until it is ready."""
    argv = [sys.executable, "-m", "discoagent.agent", "--node", "another", "--insecure"]
    argv += ["--bind", f"{NetLab.ipv4(1)}:7900", "--state-dir", f"{STATE}-2", *flags]
    agent = Running(cluster.lab.command(1, argv))
    agent.line("^ready ")
    return agent


def test_healthy_hosts() -> None:
    """0, and nothing but what is well; off loopback as well as on it."""
    with Cluster(3) as cluster:
        cluster.start()
        for host in cluster.hosts:
            code, rows = examined(cluster, host.number)
            assert (code, {row["state"] for row in rows}) == (0, {"ok"}), rows


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("ports", "named"),
    [((PORT, PORT + 1), "at its port"), ((PORT + 1,), "at the port after its port")],
)
def test_ports_that_are_blocked_one_way(ports: tuple[int, ...], named: str) -> None:
    """A firewall on host 2 drops everything from host 1: `doctor` names the port on both."""
    with Cluster(3) as cluster:
        rules = FIREWALL.format(source=NetLab.ipv4(1), ports=", ".join(map(str, ports)))
        cluster.lab.run(2, ["nft", "-f", "-"], rules)
        cluster.start()
        ((subject, (text, advice)),) = problems(cluster, 1).items()
        assert subject == "peer h2"
        assert named in text
        assert cluster[2].endpoint in text
        assert "open both ports in the firewalls" in advice
        ((subject, (text, advice)),) = problems(cluster, 2).items()
        assert subject == "peer h1"
        assert text.endswith(f"this agent's port {' or '.join(map(str, ports))}")
        assert "open both ports of this host" in advice
        assert problems(cluster, 3) == {}


def test_an_advertised_address_without_a_host() -> None:
    """Host 2 advertises it: `doctor` reports it there and at its peers."""
    wrong = f"{NetLab.ipv4(99)}:{PORT}"
    with Cluster(2) as cluster:
        one, two = cluster.hosts
        one.start([])
        until(one.is_ready, "host 1 to be ready")
        two.start([one.endpoint], "--advertise", wrong)
        until(two.is_ready, "host 2 to be ready")
        text, advice = problems(cluster, 2)["advertise"]
        assert wrong in text
        assert "set `advertise` to the address" in advice
        until(lambda: one.states().get("h2") == "down", "host 1 to give host 2 up")
        assert problems(cluster, 2).keys() == {"advertise", "peer h1"}
        ((subject, (text, advice)),) = problems(cluster, 1).items()
        assert subject == "peer h2"
        assert f"nothing answers at {wrong}" in text
        assert "`advertise`" in advice


def test_another_agent_that_listens_on_the_same_host() -> None:
    """At the path of a user's own agent: clients may reach either of them."""
    with Cluster(1) as cluster:
        cluster.start()
        cluster.lab.run(1, ["mkdir", "-p", f"{USER}/discoagent"])
        path = f"{USER}/discoagent/agent.sock"
        with second_agent(cluster, "--cluster", "mine", "--socket", path):
            ((subject, (text, advice)),) = problems(cluster, 1).items()
        assert subject == "second agent"
        assert f"/run/discoagent/agent.sock, {path}" in text
        assert "stop all but one" in advice


def test_another_agent_of_the_same_cluster_on_the_same_host() -> None:
    """Wherever it listens."""
    with Cluster(2) as cluster:
        cluster.start()
        flags = ["--socket", "/run/another.sock", "--join", cluster[1].endpoint]
        with second_agent(cluster, *flags):
            ((subject, (text, advice)),) = problems(cluster, 1).items()
            assert problems(cluster, 2) == {}
        assert subject == "second agent"
        assert f"another at {NetLab.ipv4(1)}:7900 also runs on this host" in text
        assert "stop one of them" in advice


def test_instances_that_other_hosts_cannot_reach():
    unreachable = ["127.0.1.1", "localhost", "::1"]
    with running(1) as cluster:
        for port, address in enumerate([NetLab.ipv4(1), "db.example", *unreachable, "0.0.0.0"], 1):
            ctl = [sys.executable, "-m", "discoagent.cli", "register", "shop", "--static"]
            ctl += ["--port", str(port), "--address", address]
            subprocess.run(cluster.lab.command(1, ctl), check=True)
        code, rows = examined(cluster, 1)

    (found,) = (it for it in rows if it["subject"] == "addresses")
    named = ", ".join(f"shop/shop-{port} at {it}" for port, it in enumerate(unreachable, 3))
    assert (code, found["state"], found["text"].partition(": ")[2]) == (0, "warning", named)
