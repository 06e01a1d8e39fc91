"""The runbook for a stolen host, as it is printed, on hosts with a real systemd."""

import contextlib
import json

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
        lab = stack.enter_context(NetLab(4))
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


def keys_of(host, node):
    rows = json.loads(host.run(f"{BIN}/discoctl", "keys", "status", "-o", "json").stdout)
    return next(it["installed"] for it in rows if it["node"] == node)


def test_the_other_hosts_go_on_without_a_stolen_one(hosts):
    keygen, add, change, forget, readmit, _ = blocks(PAGE, "After a theft")
    remaining = {name: hosts[name] for name in ("h1", "h2")}
    shell = KeyCommands(remaining | {"h4": (off := hosts["h4"])})
    off.check("systemctl", "stop", "discoagent")
    shell.make_key(keygen)
    for name in remaining:
        assert "~ key_file" in shell.do(add, HOST=name)
    until(lambda: shell.words["NEW"] in shell.installed()["h2"], "h1 to know of h2's key")
    shell.do(change)
    until(lambda: states(hosts["h1"])["h3"] == "down", "h3 to be down")
    shell.do(forget, NODE="h3")
    hosts["h3"].check("sh", "-c", f"{BIN}/discoctl keygen | {BIN}/discoctl keys install -")
    off.check("systemctl", "start", "discoagent")
    until(lambda: len(keys_of(off, "h4")) == 2, "h4 to get the thief's key")
    shell.do(readmit, HOST="h4")
    for name, host in remaining.items():
        shell.do(COPY, HOST=name)
        assert about_key_files(host) == []
        assert host.check(f"{BIN}/discoagent", "--check-config") == "the configuration is valid\n"
        host.check("systemctl", "restart", "discoagent")

    names = [*remaining, "h4"]
    until(lambda: states(hosts["h1"]) == dict.fromkeys(names, "alive"), "all to be back")
    until(lambda: all(shell.installed().values()), "the member records, which follow the Hellos")
    assert shell.installed() == {name: [shell.words["NEW"]] for name in names}
