"""The guide's drop-in, with its lines for draining, in the units that Debian ships."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.lab.documented import block
from tests.lab.installed import installed, program, python
from tests.lab.test_service_units import UNITS, listed, main_pid
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = pytest.mark.lab

GUIDE = (MANUAL / "services.md").read_text(encoding="utf-8").split("### The unit of a package")[1]
REGISTER, DRAIN = re.findall(r"(?ms)^```ini\n(.*?)^```", GUIDE)
VERIFY = block(MANUAL / "services.md", "The unit of a package")
ORDER = re.search(r"remove `(After=\S+)`", GUIDE)[1]
SHIPPED = Path("/lib/systemd/system")
PHP = next((it.name for it in SHIPPED.glob("php*-fpm.service")), "php-fpm.service")
PHP_POOLS = f"/etc/php/{PHP.removeprefix('php').removesuffix('-fpm.service')}/fpm/pool.d"


class Server(NamedTuple):
    unit: str
    service: str
    port: int | str


HAPROXY = Server("haproxy.service", "proxy", 8001)
FPM = Server(PHP, "php", 9000)
REDIS = Server("redis-server.service", "db", 6379)
NGINX = Server("nginx.service", "site", 80)  # It has an ExecStop= of its own.
UNBOUND = Server("unbound.service", "dns", 53)
PACKAGED = (HAPROXY, FPM, REDIS, NGINX)
FIRST, SECOND = (Server(f"web@{port}.service", "web", port) for port in (8081, 8082))
FILES = {
    "/etc/haproxy/haproxy.cfg": f"frontend plain\n  bind :{HAPROXY.port}\n  timeout client 5s\n",
    f"{PHP_POOLS}/zz-tcp.conf": f"[www]\nlisten = 127.0.0.1:{FPM.port}\n",
    "/etc/unbound/unbound.conf": "server:\n  interface: 127.0.0.1\n",  # without a trust anchor
    f"{UNITS}/web@.service": (
        f"[Service]\nExecStart={python()} -m http.server %i\nUser=app\nRestart=always\n"
    ),
    "/opt/sampler": program(Path(__file__).with_name("port_sampler.py").read_text()),
}


def drop_in_of(server):
    return f"{UNITS}/{server.unit}.d/registered.conf"


def add_drop_in(host, server):
    """Follow the guide's first two steps."""
    text = re.sub(r"\bdb\b", server.service, REGISTER + DRAIN).replace("6379", str(server.port))
    own = re.findall(r"(?m)^ExecStop=.*\n", host.check("systemctl", "cat", server.unit))
    host.path(drop_in_of(server)).parent.mkdir()
    host.write(drop_in_of(server), text + "".join(own))


def has_cycle(host, server):
    """Run the guide's third step."""
    done = host.run("sh", "-c", VERIFY.replace(REDIS.unit, server.unit))
    return "ordering cycle" in done.stdout + done.stderr


def systemctl(host, verb, *servers):
    host.check("systemctl", verb, *(it.unit for it in servers))


def states(host):
    found = host.lines(host.ctl("list", "--all", "-o", "jsonl"))
    return {(it["service"], it["port"]): it["state"] for it in found}


def wait_until_passing(host, *servers):
    expected = {(it.service, it.port): "passing" for it in servers}
    until(lambda: states(host) == expected, f"exactly these instances: {expected}")


def journal(host, *servers):
    host.check("journalctl", "--sync")
    return host.check("journalctl", "-o", "cat", *(f"--unit={it.unit}" for it in servers))


def assert_stopped_cleanly(host, *servers):
    assert {host.property("ActiveState", it.unit) for it in servers} == {"inactive"}
    assert not re.findall(".*(?:KILL|Failed with result).*", journal(host, *servers))


class Sampler:
    """Records the state of each instance, and whether its port accepts connections."""

    def __init__(self, host, *servers):
        self._host = host
        targets = [f"{it.service}:{it.port}" for it in servers]
        output = "--property=StandardOutput=file:/run/samples"
        host.check("systemd-run", "-q", "--unit=sampler", output, "/opt/sampler", *targets)
        self.wait_for("passing open", *servers)

    def of(self, server):
        samples = self._host.run("cat", "/run/samples").stdout
        return re.findall(rf"(?m)^{server.service}:{server.port} (.*)\n", samples)

    def wait_for(self, sample, *servers):
        until(lambda: all(self.of(it)[-1:] == [sample] for it in servers), sample)

    def after_passing(self, server):
        """Return what followed each time that the instance was usable."""
        samples = self.of(server)
        assert "passing closed" not in samples, server
        return [samples[n + 1] for n, it in enumerate(samples[:-1]) if it == "passing open"]


@pytest.fixture
def host():
    needed = (*PACKAGED, UNBOUND)
    if missing := [it.unit for it in needed if not (SHIPPED / it.unit).exists()]:
        pytest.skip(f"missing: {missing}")
    with installed(tree=FILES) as booted:
        yield booted


def test_packaged_units_drain_and_stop_cleanly(host):
    servers = (*PACKAGED, FIRST, SECOND)
    for server in (*PACKAGED, Server("web@.service", "web", "%i")):
        add_drop_in(host, server)
    host.check("systemctl", "daemon-reload")
    systemctl(host, "start", *servers)
    sampler = Sampler(host, *servers)

    systemctl(host, "reload", HAPROXY, FPM, NGINX)
    until(lambda: host.property("ActiveState", FPM.unit) == "active", "the reload")
    for server in PACKAGED:
        assert listed(host, server.service) == [main_pid(host, server.unit)]

    # systemd also runs ExecStop= after a clean exit, when only the sibling is left.
    before = main_pid(host, FIRST.unit)
    host.check("kill", "-INT", str(before))
    until(lambda: main_pid(host, FIRST.unit) not in (0, before), "another server")
    sampler.wait_for("passing open", *servers)

    systemctl(host, "restart", *PACKAGED, FIRST)
    sampler.wait_for("passing open", *servers)
    assert sampler.after_passing(SECOND) == []

    systemctl(host, "stop", *PACKAGED, SECOND)
    sampler.wait_for("absent closed", *PACKAGED, SECOND)
    assert [sampler.after_passing(it) for it in PACKAGED] == [["draining open"] * 2] * len(PACKAGED)
    assert sampler.after_passing(SECOND) == ["draining open"]
    assert states(host) == {("web", FIRST.port): "passing"}
    assert_stopped_cleanly(host, *PACKAGED, SECOND)


def test_a_unit_outlasts_faults_of_the_agent_and_its_own_crash(host):
    add_drop_in(host, REDIS)
    host.check("systemctl", "daemon-reload")
    host.check("systemctl", "mask", "--runtime", "discoagent")
    systemctl(host, "start", REDIS)
    systemctl(host, "stop", REDIS)
    assert_stopped_cleanly(host, REDIS)

    systemctl(host, "start", REDIS)
    host.check("systemctl", "unmask", "--runtime", "discoagent")
    host.check("systemctl", "start", "discoagent")
    wait_until_passing(host, REDIS)
    (db,) = host.told("list", "db")
    assert [it["kind"] for it in db["checks"]] == ["tcp"]
    assert f"{UNITS}/{REDIS.unit}.d/" in REGISTER

    host.check("systemctl", "kill", "--signal=STOP", "discoagent")
    systemctl(host, "stop", REDIS)
    host.check("systemctl", "kill", "--signal=CONT", "discoagent")
    assert_stopped_cleanly(host, REDIS)

    systemctl(host, "start", REDIS)
    host.check("systemctl", "restart", "discoagent")
    before = main_pid(host, REDIS.unit)
    assert listed(host, "db") == [before]
    host.check("kill", "-KILL", str(before))
    until(lambda: main_pid(host, REDIS.unit) not in (0, before), "another server")
    until(lambda: listed(host, "db") == [main_pid(host, REDIS.unit)], "its registration")
    wait_until_passing(host, REDIS)


def test_the_guide_leads_to_an_order_that_boots_and_drains_at_a_shutdown(host):
    for server in (REDIS, UNBOUND):
        add_drop_in(host, server)
    assert not has_cycle(host, REDIS)
    assert has_cycle(host, UNBOUND)
    text = host.path(drop_in_of(UNBOUND)).read_text()
    host.write(drop_in_of(UNBOUND), text.replace(f"\n{ORDER}\n", "\n"))
    assert not has_cycle(host, UNBOUND)

    host.check("systemctl", "enable", "--now", REDIS.unit, UNBOUND.unit)
    (instance,) = host.check("discoctl", "list", "db", "--all", "-o", "name").split()
    host.reboot()

    assert host.finish_boot() == "running"
    wait_until_passing(host, REDIS, UNBOUND)
    assert "ordering cycle" not in host.check("journalctl", "-o", "cat")
    # `register` prints the name at each of the two starts, and `drain` if it reaches the agent.
    assert journal(host, REDIS).splitlines().count(instance) == 3
