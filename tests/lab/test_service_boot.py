"""A host boots although its agent cannot start, and serves once the agent is repaired."""

import time

import pytest

from tests.lab.installed import BIN, DROP_IN, PROGRAMS, installed, program
from tests.lab.waiting import until

pytestmark = pytest.mark.lab

UNITS, WRONG = "/etc/systemd/system", "/etc/discoagent/agent.d/wrong.toml"
SLEEPER = "[Service]\nExecStart=sleep infinity\n[Install]\nWantedBy=multi-user.target\n"
TREE = {
    f"{UNITS}/web.service": SLEEPER,
    f"{UNITS}/gone.service": SLEEPER,
    f"{UNITS}/db.service": SLEEPER,
    f"{UNITS}/db.service.d/registered.conf": DROP_IN,
    "/etc/discoagent/units/web.env": "REGISTER=web --port 8080\n",
    "/etc/discoagent/render/web.j2": "{% for it in service('web') %}{{ it.id }}{% endfor %}",
    "/etc/discoagent/render/web.env": "OUT=/run/web\n",
}
DOORS = ("discoagent-http", "discoagent-dns", "discoagent-xds", "discoagent-containers")
REGISTERING = ("discoagent-register@web", "discoagent-register@gone")
COMPANIONS = (*DOORS, "discoagent-render@web", *REGISTERING)
ADDRESS = "10.77.0.3"
STARTING = "MESSAGE_ID=7d4958e842da4a758f6c1cdc7b36dcc5"  # systemd begins to start a unit


def boots(host):
    """Reboot, and demand that the boot ends within a minute."""
    host.reboot()
    began = time.monotonic()
    until(lambda: host.property("ActiveState", "multi-user.target") == "active", "the target")
    assert host.finish_boot() in ("running", "degraded")
    assert time.monotonic() - began < 60


def starts_of_the_agent(host):
    host.check("journalctl", "--sync")
    found = host.check("journalctl", "-q", "-o", "cat", STARTING, "UNIT=discoagent.service")
    return len(found.splitlines())


def is_served(host):
    curl = host.run("curl", "-fsS", "http://127.0.0.1:8500/v1/resolve/web")
    dig = host.run("dig", "+short", "-p", "8600", "@127.0.0.1", "SRV", "web.service.consul")
    return "8080" in curl.stdout and "8080" in dig.stdout


def services(host):
    return sorted(it["service"] for it in host.lines(host.ctl("list", "--all", "-o", "jsonl")))


@pytest.mark.release_only
def test_a_mistyped_setting():
    """The agent itself is not enabled: the other units want it."""
    with installed(tree={**TREE, WRONG: 'lables = { zone = "a" }\n'}) as host:
        host.check("systemctl", "enable", "web", "gone", "db", *COMPANIONS)
        boots(host)
        assert host.property("ExecMainStatus") == "2"
        assert starts_of_the_agent(host) == 1
        assert host.property("StatusText", "discoagent-http") == "waiting for the agent"
        doors = [host.property("MainPID", it) for it in DOORS]

        host.check("systemctl", "kill", "gone")
        until(lambda: host.property("ActiveState", REGISTERING[1]) == "inactive", "it to give up")
        host.path(WRONG).unlink()
        host.check("systemctl", "start", "discoagent")

        until(lambda: services(host) == ["db", "web"], "the units to be registered")
        until(lambda: is_served(host), "the doors to answer")
        until(lambda: host.run("cat", "/run/web").stdout == "web", "the rendered file")
        assert [host.property("MainPID", it) for it in DOORS] == doors
        assert starts_of_the_agent(host) == 2
        assert host.finish_boot() == "running"

        for unit in (*DOORS, "discoagent-render@web", REGISTERING[0]):
            host.check("systemctl", "stop", "discoagent", unit)
            host.check("systemctl", "start", unit)
            assert host.property("ActiveState") == "active", unit


def test_a_broken_installation():
    """No unit tries again, because each would start the agent again."""
    lacks = "sys.modules['msgpack'] = None\n"
    broken = {f"{BIN}/{name}": program(lacks + it) for name, it in PROGRAMS.items()}
    with installed(tree={**TREE, **broken}) as host:
        host.expects_internal_error = True
        units = (*DOORS, "discoagent-render@web", REGISTERING[0])
        host.check("systemctl", "enable", "web", *units)
        boots(host)

        for unit in ("discoagent", *units):
            until(
                lambda unit=unit: host.property("ActiveState", unit) == "failed", f"{unit} to fail"
            )
        assert starts_of_the_agent(host) == 1


@pytest.mark.soak
def test_a_mistyped_address():
    """It may also be a late one, so the agent goes on waiting, under its watchdog."""
    config = f'bind = "{ADDRESS}:7800"\ninsecure = true\n'
    with installed(config=config, tree=TREE) as host:
        host.check("systemctl", "enable", "web", *DOORS[:2], REGISTERING[0])
        boots(host)  # the doors have waited for longer than the agent's watchdog would
        assert host.property("StatusText").startswith("waiting for the network")

        host.check("ip", "address", "add", f"{ADDRESS}/32", "dev", "lo")

        until(lambda: is_served(host), "the doors to answer")
        assert starts_of_the_agent(host) == 1
