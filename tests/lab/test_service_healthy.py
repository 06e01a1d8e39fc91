"""Healthy hosts with a real systemd: their first answers after a start, and after a rest."""

import contextlib
import json
import time

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.lab.installed import installed
from tests.lab.netlab import NetLab

pytestmark = pytest.mark.lab

REST = 75.0  # longer than a gateway keeps what nobody asks for
# West is the gateway alone. East has a gateway, a plain host, and one with doors.
WEST, EAST, PLAIN, DOORS = 1, 2, 3, 4
UNITS = {
    WEST: ["discoagent", "discoagent-dns"],
    EAST: ["discoagent", "discoagent-dns"],
    PLAIN: ["discoagent"],
    DOORS: ["discoagent", "discoagent-dns", "discoagent-http"],
}
AGENT = """
datacenter = "{datacenter}"
node = "h{number}"
bind = "{address}:7800"
key_file = "/etc/discoagent/cluster.key"
join = {join}
"""
GATEWAY = """
[gateway]
listen = "{address}:7802"
key_file = "/etc/discoagent/wan.key"
export = ["*"]

[[gateway.remote]]
name = "{remote}"
addresses = ["{there}:7802"]
"""


def config(number):
    address, is_gateway = NetLab.ipv4(number), number in (WEST, EAST)
    here, remote, there = ("west", "east", EAST) if number == WEST else ("east", "west", WEST)
    join = json.dumps([] if is_gateway else [f"{NetLab.ipv4(EAST)}:7800"])
    text = AGENT.format(datacenter=here, number=number, address=address, join=join)
    gateway = GATEWAY.format(address=address, remote=remote, there=NetLab.ipv4(there))
    return text + gateway if is_gateway else text


@contextlib.contextmanager
def two_sites():
    """Yield the hosts by their numbers, set up and not started."""
    west_key, east_key, wan_key = (ClusterKey.new().to_text() for _ in range(3))
    with contextlib.ExitStack() as stack:
        lab, hosts = stack.enter_context(NetLab(len(UNITS))), {}
        for number in lab.hosts:
            keys = {
                "/etc/discoagent/cluster.key": west_key if number == WEST else east_key,
                "/etc/discoagent/wan.key": wan_key,
            }
            booted = installed(config=config(number), tree=keys, within=lab.command(number, []))
            hosts[number] = stack.enter_context(booted)
        yield hosts


def problems(host):
    examined = host.ctl("doctor", "-o", "json")
    found = [it for it in json.loads(examined.stdout) if it["state"] == "problem"]
    assert examined.returncode == bool(found)
    return found


def dug(host, service):
    return host.check(
        "dig", "+short", "-p", "8600", "@127.0.0.1", f"{service}.query.consul"
    ).split()


def warnings(host):
    host.check("journalctl", "--sync")
    words = ["-q", "-o", "cat", "-p", "warning", "-u", "discoagent*"]
    return host.check("journalctl", *words).splitlines()


@pytest.mark.release_only
@pytest.mark.timeout(REST + 240)
def test_the_first_doctor_finds_no_problem_and_the_first_failover_is_right():
    """A host has one first question, so the gateways swap `doctor` and failover after the rest."""
    in_west, in_east = [NetLab.ipv4(WEST)], [NetLab.ipv4(PLAIN)]
    with two_sites() as hosts:
        hosts[WEST].check("systemctl", "start", *UNITS[WEST])
        hosts[WEST].told("register", "db", "--port", "5432", "--static")
        for number in (EAST, PLAIN, DOORS):
            hosts[number].check("systemctl", "start", *UNITS[number])
            assert problems(hosts[number]) == []
        hosts[PLAIN].told("register", "web", "--port", "80", "--static")
        assert [dug(hosts[WEST], "web") for _ in range(2)] == [in_east] * 2
        assert problems(hosts[WEST]) == []

        time.sleep(REST)

        assert [dug(hosts[EAST], "db") for _ in range(2)] == [in_west] * 2
        url = "http://127.0.0.1:8500/v1/catalog/datacenters"
        assert problems(hosts[WEST]) == problems(hosts[PLAIN]) == problems(hosts[DOORS]) == []
        assert json.loads(hosts[DOORS].check("curl", "-sS", url)) == ["east", "west"]
        assert dug(hosts[DOORS], "db") == in_west
        assert problems(hosts[EAST]) == []
        (before_east,) = warnings(hosts[WEST])
        assert "no gateway listens there" in before_east
        assert [warnings(hosts[it]) for it in (EAST, PLAIN, DOORS)] == [[]] * 3
