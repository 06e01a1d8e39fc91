"""The guide's move from real Consul and back, on two hosts with systemd and nginx.

`shop` on the first host and `cart` on the second call each other, and get another port at each
restart. Both also call `db`, which never changes, so that its blocking queries stay open.
"""

import compileall
import itertools
import json
import re
import shutil
import time
from pathlib import Path

import pytest

from tests.doors.programs import missing
from tests.lab import booted
from tests.lab.documented import ENVIRONMENT, blocks
from tests.lab.fleet import fleet
from tests.lab.installed import BIN, UNITS, another_build, python
from tests.lab.netlab import NetLab
from tests.lab.waiting import until
from tests.manual.documents import MANUAL
from tests.waiting import DEADLINE

LACKS = missing("consul", "nginx", "curl", "dig") + booted.missing()
pytestmark = [pytest.mark.doors, pytest.mark.skipif(bool(LACKS), reason=f"missing: {LACKS}")]

GUIDE = MANUAL / "consul.md"
DIRECT, BESIDE, NGINX = 8500, 8510, 8520
DB_PORT = 5432
SERVICES = {
    "consul": "ExecStart=/opt/consul agent -config-dir /etc/consul.d\n"
    "[Install]\nWantedBy=multi-user.target",
    "caller": "User=app\nEnvironmentFile=/run/caller.env\nStandardOutput=append:/run/calls\n"
    f"StandardError=journal\nExecStart={python()} -I /opt/caller.py $WORDS",
    "db": f'ExecStart={python()} -c "from caller import *; '
    f"serve(socket.create_server(('', {DB_PORT})))\"\nWorkingDirectory=/opt",
}


def run(host, *scripts):
    host.check(*ENVIRONMENT, "sh", "-ec", "\n".join(scripts))


def create(host, name):
    """Create a file with the path and the content that the guide gives."""
    pattern = rf"reate `(\S+/{name})`:\n\n```\w+\n(.*?)```"
    host.write(*re.search(pattern, GUIDE.read_text(encoding="utf-8"), re.DOTALL).groups())


def get(host, port, path):
    return json.loads(host.run("curl", "-sf", f"localhost:{port}/v1/{path}").stdout or "null")


def status(host, port, path, *flags, user="nobody"):
    curl = ["curl", "-so", "/dev/null", "-w", "%{http_code}", f"localhost:{port}/v1/{path}"]
    return int(host.run("runuser", "-u", user, "--", *curl, *flags).stdout)


def install(host, number):
    """Install Consul, with its server on the first host, and the services."""
    run(host, "mkdir -p /etc/consul.d /etc/discoagent/agent.d /etc/discoagent/services.d")
    run(host, f"ln -sf {BIN}/discoctl /usr/local/bin")  # `install-units` follows the link
    shutil.copy(shutil.which("consul"), host.path("/opt/consul"))
    shutil.copy(Path(__file__).with_name("caller.py"), host.path("/opt/caller.py"))
    for name, text in SERVICES.items():
        unit = f"[Unit]\nStartLimitIntervalSec=0\n[Service]\n{text}\n"
        host.write(f"/etc/systemd/system/{name}.service", unit)
    settings = {
        "disable_update_check": True,
        "bind_addr": NetLab.ipv4(number),
        "data_dir": "/var/lib/consul",
        "performance": {"raft_multiplier": 1},
    }
    if number == 1:
        settings |= {"server": True, "bootstrap": True}
    else:
        settings |= {"retry_join": [NetLab.ipv4(1)], "service": {"name": "db", "port": DB_PORT}}
        run(host, "systemctl start db")
    host.write("/etc/consul.d/consul.json", json.dumps(settings))


def start_consul(hosts, script):
    for host in hosts:
        run(host, script)
        until(lambda it=host: get(it, DIRECT, "status/leader"), "Consul's leader")


def swap(host, script, *, to_consul=False):
    """Change nginx, and wait for its reload. Only Consul has a service of that name."""
    run(host, script)

    def answers():
        services = get(host, NGINX, "catalog/services")
        return services and ("consul" in services) == to_consul

    until(answers, "nginx to reload")


class Callers:
    """The two programs, and the times in which a call to one of them may fail."""

    def __init__(self, hosts):
        self._names = dict(zip(hosts, ("shop", "cart"), strict=True))
        self._other = dict(zip(hosts, reversed(hosts), strict=True))
        self._free_ports = itertools.count(9000)
        self._ports = {"db": DB_PORT}
        self._restarts = []
        for host in hosts:
            self._start(host, DIRECT)
        until(lambda: self._reach_all(0), "the first calls")
        self._began = time.monotonic()

    def _start(self, host, api):
        name, other = self._names[host], self._names[self._other[host]]
        port = self._ports[name] = next(self._free_ports)
        host.write("/run/caller.env", f"WORDS=127.0.0.1:{api} {name} {port} {other} db\n")
        run(host, "touch /run/calls", "systemctl restart caller")

    def _calls(self, host, since):
        lines = host.path("/run/calls").read_text().split("\n")[:-1]
        return [it for it in map(json.loads, lines) if it[0] > since]

    def _reach_all(self, since):
        return all(
            {it: result for _, it, result in self._calls(host, since)}
            == {it: port for it, port in self._ports.items() if it != name}
            for host, name in self._names.items()
        )

    def restart(self, api, *hosts):
        """Restart these programs, or both, in turn. Each must then be called at its new port."""
        for host in hosts or self._names:
            began = time.monotonic()
            self._start(host, api)
            started = time.monotonic()
            until(lambda at=started: self._reach_all(at), f"calls to {self._ports}", DEADLINE)
            self._restarts.append((self._names[host], began, time.monotonic()))
        assert self._failures() == []

    def _failures(self):
        return [
            (at, called, result)
            for host in self._names
            for at, called, result in self._calls(host, self._began)
            if isinstance(result, str)
            and not any(it == called and began < at < end for it, began, end in self._restarts)
        ]

    def are_in_both(self):
        return all(
            [it["Service"]["Port"] for it in get(host, api, f"health/service/{name}?passing") or ()]
            == [port]
            for host, api in itertools.product(self._names, (DIRECT, BESIDE))
            for name, port in self._ports.items()
        )


def set_up_nginx(hosts, script, *, to_consul):
    for host in hosts:
        create(host, "beside-consul.conf")
        swap(host, script, to_consul=to_consul)


def assert_limits(host):
    """The limits that the guide gives for nginx, while the door answers."""
    assert status(host, NGINX, "catalog/services", "-H", "Host: shop.example") == 403
    assert status(host, NGINX, "agent/check/pass/service:shop", "-XPUT") == 200
    assert status(host, BESIDE, "agent/check/pass/service:shop", "-XPUT", user="app") == 403
    assert status(host, NGINX, "agent/maintenance?enable=false", "-XPUT", user="root") == 403
    assert status(host, NGINX, "session/create", "-XPUT") == 501


def assert_a_hung_copy_holds_no_client(host):
    """Both requests use one connection, and must end before the door's watchdog restarts it."""
    report = f"localhost:{NGINX}/v1/agent/check/pass/service:shop"
    kill = "systemctl kill discoagent-http -s"
    curl = f"curl -sf --max-time 5 -XPUT {report} {report}"
    run(host, f"{kill} STOP", curl, f"{kill} CONT")


def name_the_door_in_units(host, find_units):
    """Otherwise `db` would stop with Consul, and the next start of `caller` would start it."""
    for name, relation in {"db": "Requires", "caller": "Wants", "nginx": "After"}.items():
        text = f"[Unit]\n{relation}=consul.service\n"
        run(host, f"mkdir -p /etc/systemd/system/{name}.service.d")
        host.write(f"/etc/systemd/system/{name}.service.d/registry.conf", text)
    run(host, "systemctl daemon-reload")

    found = host.check(*ENVIRONMENT, "sh", "-ec", find_units)
    assert re.search(r"caller\.service$", found, re.MULTILINE)
    for file in re.findall(r"^(/\S+):\w+=consul.service$", found, re.MULTILINE):
        host.write(file, "[Unit]\nWants=discoagent-http.service\nAfter=discoagent-http.service\n")
    run(host, "systemctl daemon-reload")
    assert "discoagent-http.service" in host.property("After", "nginx")


def move(hosts, callers):
    (start_doors,) = blocks(GUIDE, "1. Run both")
    find_units, stop_consul, take_ports = blocks(GUIDE, "4. Stop Consul")
    nginx, to_beside, to_direct, remove = blocks(GUIDE, "Programs with one address for Consul")
    for host in hosts:
        create(host, "beside-consul.toml")
        run(host, start_doors, "cp /etc/consul.d/* /etc/discoagent/services.d", "discoctl reload")
    callers.restart(DIRECT)

    set_up_nginx(hosts, nginx, to_consul=True)
    callers.restart(NGINX)
    until(callers.are_in_both, "equal catalogs")
    assert_a_hung_copy_holds_no_client(hosts[0])

    for host in hosts:
        swap(host, to_beside)
        callers.restart(NGINX, hosts[1])  # `shop` runs on, with its blocking queries
    assert_limits(hosts[0])
    until(lambda: not any(map(has_old_workers, hosts)), "the queries to leave Consul", DEADLINE)

    for host in reversed(hosts):
        name_the_door_in_units(host, find_units)
        run(host, stop_consul)
        callers.restart(NGINX, hosts[1])
    assert {it.property("MainPID", "consul") for it in hosts} == {"0"}
    for host in hosts:
        swap(host, take_ports + to_direct)
        callers.restart(NGINX, hosts[1])
    callers.restart(DIRECT)
    for host in hosts:
        run(host, remove)
    callers.restart(DIRECT)


def has_old_workers(host):
    return "is shutting down" in host.check("systemctl", "status", "--full", "nginx")


def go_back(hosts, callers):
    free_ports, start = blocks(GUIDE, "Roll back to Consul")
    nginx, to_beside, to_direct, remove = blocks(GUIDE, "Programs with one address for Consul")
    set_up_nginx(hosts, nginx, to_consul=False)
    callers.restart(NGINX)

    for host in hosts:
        create(host, "beside-consul.toml")
        swap(host, free_ports + to_beside)
        callers.restart(NGINX, hosts[1])

    start_consul(hosts, start)
    callers.restart(NGINX)
    until(callers.are_in_both, "equal catalogs")

    for host in hosts:
        swap(host, to_direct, to_consul=True)
        callers.restart(NGINX, host)

    callers.restart(DIRECT)
    for host in hosts:
        run(host, remove, "systemctl stop discoagent-http")
    callers.restart(DIRECT)


@pytest.mark.release_only
@pytest.mark.timeout(300)
def test_only_calls_to_a_restarting_process_fail(tmp_path):
    package = another_build(tmp_path)
    shutil.copytree(UNITS, package / "units")  # as in the wheel, for `install-units`
    compileall.compile_dir(package, quiet=1)  # the programs may not write there
    with fleet(2, package=package) as started:
        hosts = started.hosts
        for number, host in enumerate(hosts, 1):
            install(host, number)
        start_consul(hosts, "systemctl enable --now consul")
        callers = Callers(hosts)

        move(hosts, callers)
        record = hosts[0].check("dig", "+short", "@127.0.0.1", "-p8600", "db.service.consul", "SRV")
        assert record.split()[2:] == [str(DB_PORT), "h2.node.dc1.consul."]
        go_back(hosts, callers)
        for host in hosts:  # a leave would take seconds of the shutdown
            run(host, "systemctl stop caller", "systemctl kill -s KILL consul")
