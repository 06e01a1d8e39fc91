"""Units, doors and a template of the previous release, over an upgrade and a rollback."""

import contextlib
import json
import shutil
import time

import pytest

from discoagent import __version__
from tests.agent.restarting import Witness
from tests.lab import consumers, netlab
from tests.lab.documented import CLONES, INSTALL_WITH_PIP, bare_host, blocks
from tests.lab.fleet import SOCKET
from tests.lab.installed import installed
from tests.lab.packages import AS_A_SERVER, INSTALL, SET_UP, built, packaged_host
from tests.lab.registering import CONFIG, LOSSES, RESTART, invocations, shell
from tests.lab.test_service_upgrade import UPGRADE
from tests.lab.upgrading import KEY, UNITS, Peer
from tests.lab.waiting import until
from tests.manual.documents import MANUAL
from tests.package.building import build
from tests.releases.known import PREVIOUS, checkout

pytestmark = [pytest.mark.lab, pytest.mark.soak, pytest.mark.timeout(900)]

SERVICES = ("cache", "db", "web")
HEALED = dict.fromkeys(SERVICES, "passing")
# The owner of the check's command makes the agent need a drop-in.
API = f"""
discoctl install-units --drop-in 10-owners.conf
echo '[[service]]
name = "api"
id = "api"
port = {consumers.PORT}
user = "nobody"
check = [{{ exec = ["test", "secret"] }}]' > /etc/discoagent/services.d/api.toml
{RESTART}
discoctl wait api
"""


@contextlib.contextmanager
def with_the_package(lab, tmp_path, tmp_path_factory):
    """Yield a host of the former release, and the commands that upgrade it and roll it back."""
    packages = built(tmp_path_factory)
    shutil.copytree(build(checkout(PREVIOUS, tmp_path)).parent, packages / str(PREVIOUS))
    upgrade, _, rollback = blocks(MANUAL / "compatibility.md", "Upgrade")
    rollback = rollback.replace("VERSION", PREVIOUS.version)
    with packaged_host(packages, lab) as host:
        host.do(f"{INSTALL}\n{SET_UP}", f"{CLONES}/{PREVIOUS}")
        yield host, f"cd {CLONES}/first\n{upgrade}", f"cd {CLONES}/{PREVIOUS}\n{rollback}"


@contextlib.contextmanager
def with_pip(lab, tmp_path, _):
    checkout(PREVIOUS, tmp_path)
    with bare_host(tmp_path, lab.command(1, [])) as host:
        host.do(AS_A_SERVER)
        host.do(INSTALL_WITH_PIP, f"{CLONES}/{PREVIOUS}")
        host.do("/opt/discoagent/bin/pip install -q h2")  # the extra `xds`
        yield host, f"cd {CLONES}/today\n{UPGRADE}", f"cd {CLONES}/{PREVIOUS}\n{UPGRADE}"


def seen(host, node):
    asked = ("discoctl", "list", *SERVICES, "--all", "--node", node, "-o", "jsonl")
    found = host.lines(host.run(*asked))
    return {it["service"]: it["state"] for it in found}


@pytest.mark.parametrize("installation", [with_the_package, with_pip], ids=["package", "pip"])
def test_an_upgrade_undoes_nothing_and_the_units_then_heal(
    installation, tmp_path, tmp_path_factory
):
    with (
        netlab.NetLab(2) as lab,
        installation(lab, tmp_path, tmp_path_factory) as (host, upgrade, rollback),
    ):
        host.do(API + consumers.SET_UP)
        for name in SERVICES:
            host.write(f"{UNITS}/{name}.service", "[Service]\nExecStart=sleep infinity\n")
            host.do(f"systemctl start {name}; systemctl enable --now discoagent-register@{name}")
        host.do(f"mkdir -p {CONFIG}; discoctl maint on db")
        config = f'bind = "{lab.ipv4(2)}:7800"\njoin = ["{lab.ipv4(1)}:7800"]\n'
        config += f'node = "second"\nkey_file = "{KEY}"\n'
        tree = {KEY: host.path(KEY).read_text()}
        with installed(config=config, tree=tree, within=lab.command(2, [])) as other:
            other.check("systemctl", "start", "discoagent")
            changing_the_release_undoes_nothing(lab, host, other, upgrade, rollback)
            each_loss_heals(host, other, upgrade)


def status(host):
    return json.loads(host.do("discoctl status -o json"))


def changing_the_release_undoes_nothing(lab, host, other, upgrade, rollback):
    node, before = status(host)["node"], invocations(host)
    expected = {"cache": "passing", "db": "maint", "web": "passing"}
    until(lambda: seen(other, node) == expected, "the three services")
    answers = consumers.answers(lab, 1)
    assert list(answers.values()) == [[f"{lab.ipv4(1)}:{consumers.PORT}"]] * 3
    reloads = until(lambda: consumers.reloads(host), "the rendered file")
    steps = ((upgrade, __version__), (rollback, PREVIOUS.version), (upgrade, __version__))
    with Witness(str(other.path(SOCKET))) as witness:
        peer = Peer(host, witness)
        for marks, (commands, version) in enumerate(steps, 1):
            runs = consumers.runs(host)
            host.do(commands)
            peer.saw_nothing()
            assert (status(host)["version"], invocations(host)) == (version, before)
            until(lambda: seen(other, node) == expected, "the same states")
            assert consumers.runs(host).isdisjoint(runs)
            assert consumers.answers(lab, 1) == answers
            reloads.append(f"1 api, {marks} marks")
            until(lambda: reloads[-1] in consumers.reloads(host), "the rendered mark")
            assert consumers.reloads(host) == reloads


def each_loss_heals(host, other, upgrade):
    host.write(f"{CONFIG}/join.toml", f'join = ["{netlab.NetLab.ipv4(2)}:7800"]\n')
    host.do("discoctl maint off db")
    reinstall = upgrade.replace("apt-get install", "apt-get reinstall")
    leaving = f"echo 'leave_on_stop = true' > {CONFIG}/leave.toml; {RESTART}\n{reinstall}"
    leaving += f"\nrm {CONFIG}/leave.toml; discoctl reload"
    for loss, script in {**LOSSES, "leave_on_stop": leaving}.items():
        if "former" in loss:  # its stored drain would return
            continue
        if loss == "a new cluster":
            shell(other, script)
        host.do("discoctl drain db")  # its end shows that the instances are new ones
        host.do(script)
        began, now = time.monotonic(), status(host)
        until(lambda node=now["node"]: seen(other, node) == HEALED, loss)
        print(f"{loss}: {time.monotonic() - began + now['uptime_ms'] / 1000:.1f} s after the start")
        assert "has no instance" not in host.sh("discoctl doctor").stdout
