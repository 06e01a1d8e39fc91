"""The guide's recipe for the units that Debian ships, with its drain."""

import re
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.agent.restarting import Witness, told
from tests.lab.documented import block
from tests.lab.hosts import SOCKET
from tests.lab.installed import DROP_IN, installed, program, python
from tests.lab.registering import LEAVE, follow_advice, shell, unit_warnings, wait_for_jobs
from tests.lab.test_service_boot import STARTING
from tests.lab.test_service_units import UNITS, listed, main_pid
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = pytest.mark.lab

GUIDE = (MANUAL / "services.md").read_text(encoding="utf-8").split("### The unit of a package")[1]
FILE = re.search(r"`(/etc/\S+[.]env)`", GUIDE)[1]
SETTINGS = re.search(r"(?ms)^```ini\n(.*?)^```", GUIDE)[1]
ENABLE = block(MANUAL / "services.md", "The unit of a package")
RENDER = re.search(r"(?ms)^OUT=.*?(?=^```)", (MANUAL / "integrations.md").read_text("utf-8"))[0]
FORMER_DRAIN = "ExecStop=\nExecStop=-+discoctl drain db/db-6379\nExecStop=+sleep 1\n"
RELOADED = "/run/reloaded"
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
EARLY = Server("early.service", "early", 8083)
PACKAGED = (HAPROXY, FPM, REDIS, NGINX)
FIRST, SECOND = (Server(f"web@{port}.service", "web", port) for port in (8081, 8082))
FILES = {
    "/etc/haproxy/haproxy.cfg": f"frontend plain\n  bind :{HAPROXY.port}\n  timeout client 5s\n",
    f"{PHP_POOLS}/zz-tcp.conf": f"[www]\nlisten = 127.0.0.1:{FPM.port}\n",
    "/etc/unbound/unbound.conf": "server:\n  interface: 127.0.0.1\n",  # without a trust anchor
    f"{UNITS}/web@.service": (
        f"[Service]\nExecStart={python()} -m http.server %i\nUser=app\nRestart=always\n"
        f"ExecReload=cat {RELOADED}\n"
    ),
    f"{UNITS}/{EARLY.unit}": (
        f"[Unit]\nDefaultDependencies=no\n[Service]\nExecStart={python()} -m http.server 8083\n"
        "[Install]\nWantedBy=multi-user.target\n"
    ),
    FILE: SETTINGS,
    "/etc/discoagent/render/web.env": RENDER,
    "/etc/discoagent/render/web.j2": (
        "server { listen 8002; "
        """return 200 "{% for it in service('web') %}{{ it | hostport }} {% endfor %}"; }"""
    ),
    "/opt/sampler": program(Path(__file__).with_name("port_sampler.py").read_text()),
}


def registering(server):
    return f"discoagent-register@{server.unit}"


def set_up(host, server, drain=None):
    """Follow the guide, but start nothing. `drain` replaces its value of DRAIN."""
    name = server.unit.removesuffix(".service")
    words = f"{server.service} --id {server.service}-{server.port} --port {server.port}"
    settings = SETTINGS.replace("db --port 6379", words)
    if drain is not None:
        settings = re.sub(r"DRAIN=.*", f"DRAIN={drain}", settings)
    host.write(FILE.replace("redis-server", name), settings)
    host.check("sh", "-c", ENABLE.replace(" --now", "").replace("redis-server", name))


def systemctl(host, verb, *servers):
    host.check("systemctl", verb, *(it.unit for it in servers))


def states(host):
    found = host.lines(host.ctl("list", "--all", "-o", "jsonl"))
    return {(it["service"], it["port"]): it["state"] for it in found}


def wait_until_passing(host, *servers):
    expected = {(it.service, it.port): "passing" for it in servers}
    until(lambda: states(host) == expected, f"exactly these instances: {expected}")


def events_until_now(host, witness):
    host.check("discoctl", "register", "mark", "--static")
    events = told(witness.until("added", "mark"))
    host.check("discoctl", "deregister", "mark")
    return events


def served(host):
    return host.run("curl", "-s", "http://127.0.0.1:8002").stdout


def journal(host, *servers):
    host.check("journalctl", "--sync")
    return host.check("journalctl", "-o", "cat", *(f"--unit={it.unit}" for it in servers))


def assert_stopped_cleanly(host, *servers):
    units = [*(it.unit for it in servers), *map(registering, servers)]
    assert {host.property("ActiveState", it) for it in units} == {"inactive"}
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
    for server in servers:
        set_up(host, server)
    systemctl(host, "start", *servers)
    wait_until_passing(host, *servers)
    sampler = Sampler(host, *servers)

    systemctl(host, "reload", HAPROXY, FPM, NGINX)
    until(lambda: host.property("ActiveState", FPM.unit) == "active", "the reload")
    for server in PACKAGED:
        assert listed(host, server.service) == [main_pid(host, server.unit)]

    # After a clean exit, only the sibling is left for a drain to find.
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
    set_up(host, REDIS)
    with host.without_agent():
        host.check("systemctl", "start", REDIS.unit, registering(REDIS))
        systemctl(host, "stop", REDIS)
        assert_stopped_cleanly(host, REDIS)
        host.check("systemctl", "start", REDIS.unit, registering(REDIS))
    wait_for_jobs(host)  # the agent's first start restarts the registering unit
    wait_until_passing(host, REDIS)
    (db,) = host.told("list", "db")
    assert [it["kind"] for it in db["checks"]] == ["tcp"]

    host.check("systemctl", "kill", "--signal=STOP", "discoagent")
    systemctl(host, "stop", REDIS)
    host.check("systemctl", "kill", "--signal=CONT", "discoagent")
    assert_stopped_cleanly(host, REDIS)
    assert host.check("journalctl", "-u", registering(REDIS)).count("is not drained") == 2

    systemctl(host, "start", REDIS)
    wait_until_passing(host, REDIS)
    before = main_pid(host, REDIS.unit)
    host.check("kill", "-KILL", str(before))
    until(lambda: main_pid(host, REDIS.unit) not in (0, before), "another server")
    until(lambda: listed(host, "db") == [main_pid(host, REDIS.unit)], "its registration")
    wait_until_passing(host, REDIS)


def test_only_a_stop_that_goes_on_ends_the_instance(host):
    """The reload of this unit lasts until the test ends it."""
    set_up(host, FIRST, drain="5s")  # the test must cancel the stop within this time
    host.check("mkfifo", "-m", "666", RELOADED)
    systemctl(host, "start", FIRST)
    wait_until_passing(host, FIRST)
    pid = main_pid(host, FIRST.unit)

    with Witness(str(host.path(SOCKET))) as witness:
        host.check("systemctl", "reload", "--no-block", FIRST.unit)
        until(lambda: host.property("ActiveState", FIRST.unit) == "reloading", "the reload")
        host.check("systemctl", "stop", registering(FIRST))
        host.check("sh", "-c", f"echo >{RELOADED}")
        host.check("systemctl", "start", registering(FIRST))
        host.check("systemctl", "try-restart", "discoagent*")
        assert events_until_now(host, witness) == []

        host.check("systemctl", "stop", "--no-block", FIRST.unit)
        witness.until("updated", f"web-{FIRST.port}")
        host.check("systemctl", "reload", "--no-block", FIRST.unit)
    assert "drained" in [it.cause for it in witness.events]
    host.check("sh", "-c", f"echo >{RELOADED}")
    wait_until_passing(host, FIRST)
    until(lambda: host.property("ActiveState", registering(FIRST)) == "active", "its return")
    assert listed(host, "web") == [pid]

    # What a stop leaves behind that was cancelled after the drain.
    shell(host, f"systemctl stop {registering(FIRST)}; discoctl deregister web-{FIRST.port}")
    (warning,) = unit_warnings(host)
    follow_advice(host, warning)
    wait_until_passing(host, FIRST)

    a_fresh_start_cancels_no_stop(host)

    set_up(host, FIRST, drain="soon")
    systemctl(host, "stop", FIRST)
    assert_stopped_cleanly(host, FIRST)
    assert "DRAIN: must be a duration" in host.check("journalctl", "-u", registering(FIRST))


def a_fresh_start_cancels_no_stop(host):
    """Neither one that drains, nor one that still waits for another unit."""
    host.check("systemctl", "stop", "--no-block", FIRST.unit)
    until(lambda: states(host) == {("web", FIRST.port): "draining"}, "the drain")
    shell(host, LEAVE)
    wait_for_jobs(host)
    assert_stopped_cleanly(host, FIRST)
    systemctl(host, "start", FIRST)
    wait_until_passing(host, FIRST)

    # Each reader of a pipe waits until the test writes to it.
    stops_first = f"-p After={registering(FIRST)} -p 'ExecStop=cat /run/may-stop' sleep infinity"
    late = f"{UNITS}/discoagent.service.d/late.conf"
    host.path(late).parent.mkdir()
    host.write(late, "[Service]\nExecStartPre=+cat /run/may-start\n")
    shell(
        host,
        f"""mkfifo /run/may-stop /run/may-start
        systemctl daemon-reload; systemd-run -q --unit=client {stops_first}
        discoctl leave; systemctl stop discoagent; systemctl start --no-block discoagent""",
    )
    until(lambda: host.property("SubState") == "start-pre", "the agent's start")
    shell(host, f"systemctl stop --no-block client {FIRST.unit}; echo > /run/may-start")
    until(lambda: host.property("ActiveState") == "active", "the hook to end")
    shell(host, f"echo > /run/may-stop; rm {late}; systemctl daemon-reload")
    wait_for_jobs(host)
    assert_stopped_cleanly(host, FIRST)
    systemctl(host, "start", FIRST)
    wait_until_passing(host, FIRST)


@pytest.mark.release_only
def test_the_reloads_of_render_cancel_no_stop(host):
    """The drain of `web` changes nginx's file, while nginx's own stop waits for its drain."""
    for server in (NGINX, FIRST, SECOND):
        set_up(host, server)
    systemctl(host, "start", NGINX, FIRST, SECOND)
    wait_until_passing(host, NGINX, FIRST, SECOND)
    host.check("systemctl", "start", "discoagent-render@web")
    for port in range(9001, 9006):  # quick changes
        host.check("discoctl", "register", "web", "--port", str(port), "--static")
    until(lambda: ":9005" in served(host), "nginx to serve the last change")

    systemctl(host, "stop", FIRST, NGINX)

    assert_stopped_cleanly(host, FIRST, NGINX)
    rendered = host.path("/etc/nginx/conf.d/web.conf")
    until(lambda: f":{FIRST.port}" not in rendered.read_text(), "the file to lack the instance")


@pytest.mark.release_only
def test_the_former_drop_in_works_and_is_replaced_without_an_event(host):
    drop_in = f"{UNITS}/{REDIS.unit}.d/registered.conf"
    host.path(drop_in).parent.mkdir()
    host.write(drop_in, DROP_IN + FORMER_DRAIN)
    host.check("systemctl", "daemon-reload")
    systemctl(host, "start", REDIS)
    sampler = Sampler(host, REDIS)
    systemctl(host, "restart", REDIS)
    sampler.wait_for("passing open", REDIS)
    assert sampler.after_passing(REDIS) == ["draining open"]

    with Witness(str(host.path(SOCKET))) as witness:
        set_up(host, REDIS)
        host.path(drop_in).unlink()
        host.check("systemctl", "daemon-reload")
        host.check("sh", "-c", ENABLE)
        assert events_until_now(host, witness) == []


@pytest.mark.release_only
def test_a_resolver_boots_and_drains_at_a_shutdown(host):
    """So does a unit that gets no stop job then, like that of rpcbind."""
    servers = (REDIS, UNBOUND, EARLY)
    for server in servers:
        set_up(host, server)
    host.check("systemctl", "enable", "--now", *(it.unit for it in servers))
    wait_until_passing(host, *servers)
    instances = host.check("discoctl", "list", "-o", "name").split()
    host.reboot()

    assert host.finish_boot() == "running"
    wait_until_passing(host, *servers)
    logged = host.check("journalctl", "-o", "cat")
    assert "ordering cycle" not in logged
    for server in servers:  # once before the reboot, and once by it
        starts = host.check("journalctl", "-qo", "cat", STARTING, f"UNIT={registering(server)}")
        assert len(starts.splitlines()) == 2
    assert [logged.count(f"draining {it}\n") for it in instances] == [1, 1, 1]
    assert "more than once" not in logged  # the unit adds no --id to that of REGISTER
