"""The manifest's commands and settings, on hosts that stand for its pods."""

import re
import signal
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from tests.agent.harness import Raw
from tests.house.project import ROOT
from tests.lab.engine import SYSTEM_PATH
from tests.lab.netlab import NetLab
from tests.lab.waiting import until
from tests.processes import Running

pytestmark = pytest.mark.lab

EXAMPLE = ROOT / "examples" / "container"
SERVICE, DEPLOYMENT = yaml.safe_load_all((EXAMPLE / "kubernetes.yaml").read_text())
POD = DEPLOYMENT["spec"]["template"]
(AGENT,), (WEB,) = POD["spec"]["initContainers"], POD["spec"]["containers"]
OF_IMAGE = re.findall(r"DISCO\w+=\S+", (EXAMPLE / "Containerfile").read_text())
PROGRAMS = Path(sys.executable).parent


def mount_volumes(lab, pod, key):
    """Make the agent's volumes as a kubelet does: root's, open to all, and a key behind links."""
    paths = {it["name"]: Path(lab.path(pod, it["mountPath"])) for it in AGENT["volumeMounts"]}
    for name, mode in (("socket", 0o777), ("state", 0o777), ("key", 0o1777)):
        paths[name].mkdir()
        paths[name].chmod(mode)
    (version := paths["key"] / "..version").mkdir()
    (version / "cluster.key").write_text(key)
    (version / "cluster.key").chmod(0o644)
    (paths["key"] / "..data").symlink_to(version.name)
    (paths["key"] / "cluster.key").symlink_to("..data/cluster.key")


def start(lab, pod, container, argv):
    """Run a command with the user and environment of a container."""
    own = [f"{it['name']}={it['value']}" for it in container.get("env", ()) if "value" in it]
    own = [it.replace("$(POD_IP)", lab.ipv4(pod)) for it in own]
    user = "--reuid={runAsUser} --regid={runAsGroup}".format(**container["securityContext"]).split()
    # This project may be in a private directory.
    user += ["--clear-groups", "--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search"]
    environment = ["env", "-i", f"PATH={PROGRAMS}:{SYSTEM_PATH}", *OF_IMAGE, *own]
    return Running(lab.command(pod, ["setpriv", "--pdeathsig=KILL", *user, *environment, *argv]))


def test_three_pods_meet_by_one_name_and_a_stopped_one_has_left():
    assert SERVICE["spec"]["selector"].items() <= POD["metadata"]["labels"].items()
    with NetLab(3, private=("/run", "/var/lib")) as lab, ExitStack() as stack:
        key, agents = lab.run(1, [f"{PROGRAMS}/discoctl", "keygen"]), {}
        for pod in lab.hosts:
            mount_volumes(lab, pod, key)
            names = [(lab.ipv4(it), SERVICE["metadata"]["name"]) for it in lab.hosts]
            lab.name_addresses(pod, [*names, (lab.ipv4(pod), f"h{pod}")])
            agents[pod] = stack.enter_context(start(lab, pod, AGENT, ["discoagent"]))
        for agent in agents.values():
            agent.line("^ready ")
        with start(lab, 3, AGENT, AGENT["startupProbe"]["exec"]["command"]) as probe:
            assert probe.code() == 0
        web = stack.enter_context(start(lab, 3, WEB, WEB["command"] + WEB["args"]))
        stack.callback(web.code)
        stack.callback(web.signal, signal.SIGTERM)
        first = stack.enter_context(Raw(lab.path(1, "/run/discoagent/agent.sock")))

        until(lambda: first.states() == dict.fromkeys(("h1", "h2", "h3"), "alive"), "three nodes")
        wanted = [(lab.ipv4(3), "passing")]
        until(lambda: [(it.address, it.state) for it in first.list()] == wanted, "the application")
        assert first.ask("status")["timing"]["forget_after_ms"] == 60_000
        agents[3].signal(signal.SIGTERM)

        assert agents[3].code() == 0
        until(lambda: first.states()["h3"] != "alive", "the stop")
        assert first.states() == {"h1": "alive", "h2": "alive", "h3": "left"}
        assert first.list() == []
        assert [it for each in agents.values() for it in each.lines if "warn" in it.lower()] == []
