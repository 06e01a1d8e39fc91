"""The commands for the maintenance and the checks of the node, and what users read of them."""

import json

from tests.cli.contract import faults


def test_a_check_of_the_node(ask, own_disco):
    own_disco.register("web", static=True)
    node = own_disco.status()["node"]
    assert ask("check", "add", "--node", "ttl:1h,initial=passing", "--check-id", "disk").code == 0
    assert ask("ttl", "fail", "--node", "--check", "disk").code == 0

    assert "alive (critical)" in ask("members", "-o", "table").out
    assert "Node check: disk: critical" in ask("get", "web", "-o", "table").out
    assert "Check: disk: " in ask("why", node, "-o", "table").out
    assert "node check disk: its owner reported" in ask("list", "--all", "-o", "wide").out
    assert ask("check", "remove", "--node", "disk").code == 0
    assert own_disco.get("web").state == "passing"


def test_maintenance_of_the_node(ask, own_disco):
    own_disco.register("web", static=True)
    ask("maint", "on", "--reason", "new disk")

    assert "alive (maint)" in ask("members", "-o", "table").out
    assert "Maintenance: new disk" in ask("why", own_disco.status()["node"], "-o", "table").out
    assert "its node is still in maintenance" in ask("maint", "off", "web").err
    assert not faults(json.loads(ask("get", "web", "-o", "json").out), "instance")
    assert not faults(json.loads(ask("members", "-o", "json").out)[0], "member")


def test_an_instance_or_the_node(ask, no_agent):
    for words in ("ttl pass", "ttl pass web --node", "check remove web", "check remove a b --node"):
        answer = ask("--socket", no_agent, *words.split())
        assert (answer.code, "--node in place of ID" in answer.err) == (2, True)
