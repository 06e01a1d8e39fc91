"""The runbook for a stolen host, as it is printed, on hosts with a real systemd."""

import contextlib

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.lab.documented import blocks
from tests.lab.installed import BIN, installed
from tests.lab.key_commands import COPY, KEY, PAGE, KeyCommands, about_key_files
from tests.lab.netlab import NetLab
from tests.lab.waiting import until

pytestmark = pytest.mark.lab


@pytest.fixture
def hosts():
    tree = {KEY: ClusterKey.new().to_text().rstrip()}  # no final newline, as Ansible writes it
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(NetLab(3))
        found = {}
        for number in lab.hosts:
            config = f'node = "h{number}"\nbind = "{lab.ipv4(number)}:7800"\nkey_file = "{KEY}"\n'
            config += f'join = ["{lab.ipv4(1)}:7800"]\n' if number > 1 else ""
            booted = installed(config=config, tree=tree, within=lab.command(number, []))
            host = found[f"h{number}"] = stack.enter_context(booted)
            host.check("systemctl", "start", "discoagent")
        until(lambda: states(found["h1"]) == dict.fromkeys(found, "alive"), "all to join")
        yield found


def states(host):
    return {it["node"]: it["state"] for it in host.told("members")}


def test_the_other_hosts_go_on_without_a_stolen_one(hosts):
    keygen, add, change, forget, _ = blocks(PAGE, "After a theft")
    remaining = {name: hosts[name] for name in ("h1", "h2")}
    shell = KeyCommands(remaining)
    shell.make_key(keygen)
    for name in remaining:
        assert "~ key_file" in shell.do(add, HOST=name)
    until(lambda: shell.words["NEW"] in shell.installed()["h2"], "h1 to know of h2's key")
    shell.do(change)
    until(lambda: states(hosts["h1"])["h3"] == "down", "h3 to be down")
    shell.do(forget, NODE="h3")
    for name, host in remaining.items():
        shell.do(COPY, HOST=name)
        assert about_key_files(host) == []
        assert host.check(f"{BIN}/discoagent", "--check-config") == "the configuration is valid\n"
        host.check("systemctl", "restart", "discoagent")

    until(lambda: states(hosts["h1"]) == dict.fromkeys(remaining, "alive"), "both to be back")
    until(lambda: shell.installed()["h2"], "h2's member record, which arrives after its Hello")
    assert shell.installed() == {name: [shell.words["NEW"]] for name in remaining}
