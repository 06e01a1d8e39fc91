"""The examples for dnsmasq, unbound and systemd-resolved: names through these, by getaddrinfo."""

import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.agent.harness import scratch_directory
from tests.benchmarks.kit import load
from tests.doors.programs import SOCKET, ProgramHost, missing, rcode, targets
from tests.house.project import ROOT
from tests.waiting import DEADLINE, wait_until

pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(bool(lacks := missing("dig", "getent")), reason=f"missing: {lacks}"),
]
EXAMPLES = ROOT / "examples" / "dns"
UNBOUND = """
server:
    interface: 127.0.0.1
    use-caps-for-id: yes
    chroot: ""
    username: ""
    pidfile: ""
    use-syslog: no
    private-address: 10.0.0.0/8
    private-domain: "ext.test"
    local-zone: "test." nodefault
include: {example}
forward-zone:
    name: "ext.test"
    forward-addr: 127.0.0.1@5353
"""
UPSTREAM = [  # the server of the names outside the cluster
    *("dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"),
    *("--user=root", "--pid-file=", "--port=5353", "--listen-address=127.0.0.1"),
    *("--bind-interfaces", "--local=/test/"),
    *(f"--host-record=db{it}.ext.test,10.2.0.{it},fd02::{it}" for it in (1, 2)),
]
# A package with systemd-resolved replaces /etc/resolv.conf of the machine when it is installed. So
# `.ci/run` unpacks it into a directory on the path, and the test makes the user that it needs.
RESOLVED = shutil.which("systemd-resolved", path=f"{os.environ['PATH']}:/lib/systemd")
USER = "systemd-resolve"


@pytest.fixture(scope="module")
def host() -> Iterator[ProgramHost]:
    """Return a host with `discoagent-dns`."""
    with scratch_directory() as directory, ProgramHost(directory) as host:
        yield host


def command(host: ProgramHost, resolver: str) -> list[str]:
    """Return the command line of a resolver with its example."""
    example = EXAMPLES / f"{resolver}.conf"
    match resolver:
        case "dnsmasq":
            flags = ["--keep-in-foreground", "--no-resolv", "--no-hosts", "--user=root"]
            flags += ["--listen-address=127.0.0.1", "--bind-interfaces", "--pid-file="]
            flags += ["--server=/test/127.0.0.1#5353"]
            return ["dnsmasq", *flags, f"--conf-file={example}"]
        case "unbound":
            main = host.directory / "unbound.conf"
            main.write_text(UNBOUND.format(example=example))
            return ["unbound", "-d", "-c", str(main)]
        case _:
            for file, rest in {"passwd": "x:65533:65533::/:", "group": "x:65533:"}.items():
                known = Path(f"/etc/{file}").read_text(encoding="utf-8")
                if f"\n{USER}:" not in known:
                    host.bind(f"{known}{USER}:{rest}\n", f"/etc/{file}")
            drop_ins = Path(host.lab.path(1, "/run/systemd/resolved.conf.d"))
            drop_ins.mkdir(parents=True, exist_ok=True)
            shutil.copy(example, drop_ins)
            return [str(RESOLVED)]


def looked_up(host: ProgramHost, name: str) -> set[str]:
    """Return the addresses that getaddrinfo finds in the host."""
    argv = host.lab.command(1, ["getent", "ahostsv4", name])
    found = subprocess.run(argv, capture_output=True, text=True, timeout=DEADLINE, check=False)
    return {line.split()[0] for line in found.stdout.splitlines()}


@pytest.mark.parametrize("resolver", ["dnsmasq", "unbound", "resolved"])
def test_a_resolver_forwards(host: ProgramHost, resolver: str) -> None:
    """A program that knows only getaddrinfo finds a service, and its changes."""
    if (RESOLVED if resolver == "resolved" else shutil.which(resolver)) is None:
        pytest.skip(f"missing: {resolver}; for systemd-resolved see .ci/run")
    address = "127.0.0.53" if resolver == "resolved" else "127.0.0.1"
    host.bind(f"nameserver {address}\noptions timeout:1\n", "/etc/resolv.conf")
    name = "db.service.disco.internal"
    with host.running(*command(host, resolver)):
        with host.disco.register("db", port=5432, address="10.0.0.1", ttl="1h") as db:
            wait_until(lambda: looked_up(host, name) == {"10.0.0.1"})
            db.update(address="10.0.0.2")
            wait_until(lambda: looked_up(host, name) == {"10.0.0.2"})
            for other in ("db.service.consul", "db.service.dc1.consul"):
                assert looked_up(host, other) == {"10.0.0.2"}
            found = next(it for it in host.disco.examine() if it.subject == "discoagent-dns")
            assert (found.state, found.advice) == ("ok", "")
        wait_until(lambda: looked_up(host, name) == set())


def test_unbound_keeps_the_other_names_of_a_service_with_a_paused_tag(host: ProgramHost) -> None:
    """A resolver may deny all names below one that does not exist."""
    if shutil.which("unbound") is None:
        pytest.skip("missing: unbound")

    def status(name: str) -> tuple[str, str]:
        argv = ["dig", "+tries=1", "@127.0.0.1", f"{name}.service.consul", "SRV"]
        found = subprocess.run(host.lab.command(1, argv), capture_output=True, check=False)
        head = re.search(r"status: (\w+).*ANSWER: (\d+)", found.stdout.decode(), re.DOTALL)
        return (head[1], head[2]) if head else ("", "")

    for service, tag, port in (("store", "trial", 1), ("store", "live", 2), ("cart", "trial", 3)):
        host.disco.register(service, port=port, address="10.0.0.1", tags=[tag], ttl="1h")
    with host.running(*command(host, "unbound")):
        wait_until(lambda: status("_store._trial") == ("NOERROR", "1"))

        host.disco.pause_traffic("store", tag="trial")

        wait_until(lambda: status("_store._trial") == ("NXDOMAIN", "0"))
        for name in ("store", "live.store", "_store._live", "_store._tcp", "_cart._trial"):
            assert status(name) == ("NOERROR", "1"), name
        host.disco.resume_traffic("store", tag="trial")
        wait_until(lambda: status("_store._trial") == ("NOERROR", "1"))


def register(host: ProgramHost, service: str, *addresses: str) -> None:
    """Register an instance for each address, and wait until the door has them."""
    for port, address in enumerate(addresses, 1):
        host.disco.register(service, port=port, address=address, ttl="1h")
    last = f"{service}-{len(addresses)}.{service}.instance"
    wait_until(lambda: host.inside(partial(rcode, last, "TXT")) == "NOERROR")


@pytest.mark.parametrize("resolver", ["dnsmasq", "unbound"])
def test_instances_whose_address_is_a_host_name(host: ProgramHost, resolver: str) -> None:
    """The first getaddrinfo finds the addresses of all of them."""
    if shutil.which(resolver) is None or shutil.which("dnsmasq") is None:
        pytest.skip(f"missing: {resolver} or dnsmasq")
    host.bind("nameserver 127.0.0.1\n", "/etc/resolv.conf")
    host.bind("127.0.0.1 localhost\n10.2.0.3 file.ext.test\n", "/etc/hosts")
    register(host, "app", "10.1.0.1")
    cases = {
        ("db1.ext.test",): {"10.2.0.1"},
        ("app.service.consul",): {"10.1.0.1"},
        ("a.node.disco.internal",): {"127.0.0.1"},
        ("db1.ext.test", "db2.ext.test"): {"10.2.0.1", "10.2.0.2"},
        ("db1.ext.test", "10.1.0.9"): {"10.2.0.1", "10.1.0.9"},
        ("gone.ext.test", "db2.ext.test"): {"10.2.0.2"},
        ("gone.ext.test",): set(),
        ("file.ext.test",): set() if resolver == "unbound" else {"10.2.0.3"},  # see the manual
    }
    with host.running(*UPSTREAM), host.running(*command(host, resolver)):
        for name in ("a.node.consul", "db1.ext.test"):
            wait_until(partial(looked_up, host, name))
        for number, (addresses, expected) in enumerate(cases.items()):
            register(host, f"{resolver}{number}", *addresses)
            assert looked_up(host, f"{resolver}{number}.service.consul") == expected, addresses
        both = host.lab.run(1, ["getent", "ahosts", f"{resolver}0.service.consul"])
        assert {line.split()[0] for line in both.splitlines()} == {"10.2.0.1", "fd02::1"}


@pytest.mark.release_only
@pytest.mark.skipif(shutil.which("dnsmasq") is None, reason="missing: dnsmasq")
def test_unusual_names_and_2_500_instances(host: ProgramHost) -> None:
    """getaddrinfo finds them through dnsmasq; the large answer needs TCP."""
    host.bind("nameserver 127.0.0.1\n", "/etc/resolv.conf")
    addresses = [f"10.3.{it >> 8}.{it & 255}" for it in range(2_500)]
    with host.running(*command(host, "dnsmasq")):
        wait_until(partial(looked_up, host, "a.node.consul"))
        for name in ("my_db", "db.prod", "Upper"):
            register(host, name, "10.1.0.1")
            for asked in (name, name.swapcase()):
                assert looked_up(host, f"{asked}.service.consul") == {"10.1.0.1"}
        register(host, "crowd", *addresses)
        assert looked_up(host, "crowd.service.consul") == set(addresses)


@pytest.mark.skipif(shutil.which("dnsmasq") is None, reason="missing: dnsmasq")
def test_a_name_that_leads_back_to_the_door(host: ProgramHost) -> None:
    """By a search domain the address `loop` is `loop.service.consul`. That ends, too."""
    host.bind("nameserver 127.0.0.1\nsearch service.consul\n", "/etc/resolv.conf")
    log = host.directory / "queries.txt"
    with host.running(*command(host, "dnsmasq"), "--log-queries", f"--log-facility={log}"):
        wait_until(partial(looked_up, host, "a.node.consul"))
        register(host, "loop", "loop", "10.1.0.9")
        assert looked_up(host, "loop.service.consul") == {"10.1.0.9"}
    assert log.read_text().count("query[A] loop.service.consul ") == 2  # the program's, the door's


def test_a_door_on_localhost(host: ProgramHost) -> None:
    """It often has two addresses, and resolvers are given that of IPv4."""
    host.bind("127.0.0.1 localhost\n::1 localhost\n", "/etc/hosts")
    dig = ["dig", "@127.0.0.1", "-p", "5300", "+short", "+tries=1", "+time=1", "a.node.consul"]

    def found() -> str:
        argv = host.lab.command(1, dig)
        return subprocess.run(argv, capture_output=True, text=True, check=False).stdout

    with host.running(sys.executable, "-m", "discoagent.doors.dns", "--listen", "localhost:5300"):
        wait_until(lambda: found() == "127.0.0.1\n")


def test_a_restart_of_the_agent(host: ProgramHost) -> None:
    """None of 1,000 questions fails meanwhile, 100 a second."""
    flags = ["-p", "8600", "+short", "+tries=1", "+time=1"]
    dig = host.lab.popen(
        1,
        ["dig", "@127.0.0.1", *flags, "-f", "-"],  # it asks for each name when it reads it
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    restarting = threading.Thread(target=host.restart_agent)
    restarting.start()
    assert dig.stdin is not None
    for _ in range(1_000):
        dig.stdin.write("a.node.consul\n")
        dig.stdin.flush()
        time.sleep(0.01)
    answers = dig.communicate(timeout=DEADLINE)[0].splitlines()
    restarting.join()

    assert Counter(answers) == {"127.0.0.1": 1_000}


@pytest.mark.skipif(shutil.which("prometheus") is None, reason="missing: prometheus")
def test_prometheus_with_dns_sd(host: ProgramHost) -> None:
    """It finds targets and their ports by SRV records, through the resolver of the host."""
    host.bind("nameserver 127.0.0.1\n", "/etc/resolv.conf")
    names = {"names": ["_scraped._tcp.service.disco.internal"], "refresh_interval": "200ms"}
    times = {"scrape_interval": "200ms", "scrape_timeout": "200ms"}
    job = {"job_name": "all", **times, "dns_sd_configs": [names]}
    config = host.directory / "prometheus.yml"
    config.write_text(json.dumps({"scrape_configs": [job]}))
    flags = [f"--config.file={config}", f"--storage.tsdb.path={host.directory}/data"]
    with (
        host.running(*command(host, "dnsmasq")),
        host.running(sys.executable, "-m", "discoagent.doors.http"),  # has metrics
        host.running("prometheus", *flags),
    ):

        def scraped() -> set[str]:
            return host.inside(partial(targets, 9090))

        with host.disco.register("scraped", port=8500, address="127.0.0.1", ttl="1h"):
            wait_until(lambda: scraped() == {"all 7f000001.addr.disco.internal:8500 up"})
        wait_until(lambda: scraped() == set())


def test_dig_of_10_000_instances(host: ProgramHost) -> None:
    """An answer has as many as fit; by UDP also a flag, on which dig asks again by TCP."""
    dig = ["dig", "@127.0.0.1", "-p", "8600", "many.service.disco.internal", "SRV"]
    registrations = [
        load.request(port, "register", **{**load.record(port, "many"), "port": port})
        for port in range(1, 10_001)
    ]
    with load.Bare(host.lab.path(1, SOCKET)) as agent:
        for answer in agent.pipeline(registrations):
            load.done(answer)

    def found(*flags: str) -> int:
        return host.lab.run(1, [*dig, "+short", *flags]).count("\n")

    wait_until(lambda: found("+tcp") > 1_300)
    assert found("+bufsize=512") > 1_300
    cut = host.lab.run(1, [*dig, "+bufsize=512", "+ignore"])
    assert "flags: qr aa tc rd" in cut
    assert 5 < cut.count("\tSRV\t") < 20
