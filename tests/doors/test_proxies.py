"""The examples for nginx and haproxy, by DNS and template, with these programs."""

import random
import re
import socket
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from discoagent import Check, Disco
from tests.agent.harness import scratch_directory
from tests.doors.programs import ProgramHost, get, missing
from tests.house.project import ROOT
from tests.waiting import DEADLINE, wait_until

pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(bool(lacks := missing("nginx", "haproxy")), reason=f"missing: {lacks}"),
]
EXAMPLES = ROOT / "examples"
NGINX = """
daemon off;
pid {directory}/nginx.pid;
error_log stderr;
worker_processes 1;
events {{}}
http {{ access_log off; include {include}; }}
"""
HAPROXY = """
defaults
    mode http
    timeout connect 1s
    timeout client 30s
    timeout server 30s
frontend web
    bind :8005
    default_backend web
"""
TWO_SERVICES = """
{% for name in ("admin", "shop") %}
backend {{ name }}
    retries 0
{% for it in service(name) %}
    server {{ it.id }} {{ it | hostport }}
{% endfor %}
{% endfor %}
"""
RENDER = (sys.executable, "-m", "discoagent.cli", "render")
RELOADS = 4
BACKENDS = ("127.0.0.2", "127.0.0.3")
FOUR = (*BACKENDS, "127.0.0.4", "127.0.0.5")


@pytest.fixture(scope="module")
def host() -> Iterator[ProgramHost]:
    """Return a host with four web servers, which no test has registered yet."""
    with scratch_directory() as directory, ProgramHost(directory) as host:
        for address in FOUR:
            host.serve(address, 8080)
        yield host


@contextmanager
def nginx(host: ProgramHost, include: Path) -> Iterator[str]:
    """Run nginx with a file; the value is the command that reloads it."""
    main = host.directory / "nginx.conf"
    main.write_text(NGINX.format(directory=host.directory, include=include))
    with host.running("nginx", "-c", str(main)):
        yield f"nginx -t -q -c {main} && nginx -s reload -c {main}"


def changes_arrive(host: ProgramHost, port: int) -> None:
    """Check that a proxy gets a new server, and drops one that is gone."""
    one, two = (f"{address}:8080" for address in BACKENDS)
    register = partial(host.disco.register, "web", port=8080, ttl="1h")
    with register(address=BACKENDS[0], id="one"):
        wait_until(lambda: host.answers(port) == {one})
        with register(address=BACKENDS[1], id="two"):
            wait_until(lambda: host.answers(port) == {one, two})
        wait_until(lambda: host.answers(port) == {one})


def test_haproxy_by_dns(host: ProgramHost) -> None:
    """Instances come and go without a reload."""
    with host.running("haproxy", "-db", "-f", str(EXAMPLES / "haproxy" / "haproxy-dns.cfg")):
        changes_arrive(host, 8003)


@pytest.mark.parametrize("domain", ["disco.internal", "consul"])
def test_haproxy_uses_sixty_instances_by_udp(host: ProgramHost, domain: str) -> None:
    """It does not ask again by TCP, so one datagram must have them all."""
    main, admin = host.directory / "sixty.cfg", host.directory / "admin.sock"
    example = (EXAMPLES / "haproxy" / "haproxy-dns.cfg").read_text()
    assert "nameserver agent 127.0.0.1:8600" in example
    main.write_text(
        f"global\n    stats socket {admin}\n{example.replace('disco.internal', domain)}"
    )
    addresses = {f"127.0.1.{number}" for number in range(1, 61)}

    def servers() -> set[str]:
        with socket.socket(socket.AF_UNIX) as asking, asking.makefile() as answer:
            if asking.connect_ex(str(admin)):
                return set()
            asking.sendall(b"show servers state web\n")
            return set(re.findall(r"127[.]0[.]1[.]\d+", answer.read()))

    with ExitStack() as stack:
        for it in addresses:
            stack.enter_context(host.disco.register("web", port=8080, address=it, id=it, ttl="1h"))
        with host.running("haproxy", "-db", "-f", str(main)):
            wait_until(lambda: servers() == addresses)


def test_nginx_by_dns(host: ProgramHost) -> None:
    """Addresses come and go without a reload: nginx asks again after a second."""
    with nginx(host, EXAMPLES / "nginx" / "web-dns.conf"):
        changes_arrive(host, 8002)


def test_host_names_by_dns(host: ProgramHost) -> None:
    """Both proxies ask only the door, which has the addresses in its answers for SRV and A."""
    host.bind("127.0.0.1 localhost\n127.0.0.3 named.test\n", "/etc/hosts")
    with (
        host.disco.register("web", port=8080, address=BACKENDS[0], id="one", ttl="1h"),
        host.disco.register("web", port=8080, address="named.test", id="two", ttl="1h"),
        host.running("haproxy", "-db", "-f", str(EXAMPLES / "haproxy" / "haproxy-dns.cfg")),
        nginx(host, EXAMPLES / "nginx" / "web-dns.conf"),
    ):
        both = {f"{address}:8080" for address in BACKENDS}
        wait_until(lambda: host.answers(8002) == host.answers(8003) == both)


def test_haproxy_by_template(host: ProgramHost) -> None:
    """haproxy accepts the file."""
    out = host.directory / "haproxy.cfg"
    with host.disco.register("web", port=8080, address=BACKENDS[0], ttl="1h"):
        render = [*RENDER, "--once"]
        template = str(EXAMPLES / "haproxy" / "haproxy.cfg.j2")
        host.lab.run(1, [*render, template, str(out), "--check", "haproxy -c -f {}"])
        with host.running("haproxy", "-db", "-f", str(out)):
            wait_until(lambda: host.get(8001) == f"{BACKENDS[0]}:8080")


@pytest.mark.release_only
def test_haproxy_follows_a_drain_while_another_service_is_empty(host: ProgramHost) -> None:
    """Without retries or checks, each request to the stopped server would fail."""
    source, out, pid = (host.directory / f"two.{it}" for it in ("j2", "cfg", "pid"))
    source.write_text(HAPROXY.replace("backend web", "backend shop") + TWO_SERVICES)
    (site := host.directory / "site").mkdir()
    (site / "index.html").write_text("leaving")
    run = [sys.executable, "-m", "discoagent.cli", "run", "shop", "--port", "8081", "--drain", "2s"]
    server = [sys.executable, "-m", "http.server", "8081", "-b", "127.0.0.1", "-d", str(site)]
    render = [*RENDER, str(source), str(out), "--allow-empty", "1h"]
    register = partial(host.disco.register, port=8080, address=BACKENDS[0], ttl="1h")
    staying = f"{BACKENDS[0]}:8080"
    with register("shop"), register("admin") as admin:
        host.lab.run(1, [*render, "--once"])
        with host.running("haproxy", "-W", "-db", "-p", str(pid), "-f", str(out)):
            wait_until(lambda: host.get(8005) == staying)
            with host.running(*render, "--exec", f"kill -USR2 $(head -1 {pid})"):
                leaving = host.start(*run, "--address", "127.0.0.1", "--", *server)
                wait_until(lambda: host.answers(8005) == {staying, "leaving"})
                admin.close()
                leaving.terminate()
                answers = Counter()
                while leaving.poll() is None:
                    answers[host.get(8005)] += 1
                answers += counted(host, 8005, 80)

    assert answers.keys() <= {staying, "leaving"}, answers
    assert "server admin-8080 " in out.read_text()


@contextmanager
def with_a_lost_name(host: ProgramHost) -> Iterator[None]:
    """Register instances by IPv4, IPv6, a name, a name that does not resolve, and with a zone.

    The host has a network of its own, so no query leaves it.
    """
    host.bind("127.0.0.1 localhost\n127.0.0.3 named.test\n", "/etc/hosts")
    host.bind("hosts: files\n", "/etc/nsswitch.conf")
    addresses = (BACKENDS[0], "::1", "named.test", "gone.test", "fd77::3%eth0")
    with ExitStack() as registered:
        for number, address in enumerate(addresses):
            options = {"port": 8080, "address": address, "id": f"web-{number}", "ttl": "1h"}
            registered.enter_context(host.disco.register("web", **options))
        yield


def test_haproxy_with_a_name_that_does_not_resolve(host: ProgramHost) -> None:
    """The template's file loads, and the other instances answer."""
    out = host.directory / "lost-out.cfg"
    render = [*RENDER, str(EXAMPLES / "haproxy" / "haproxy.cfg.j2"), str(out), "--once"]
    with with_a_lost_name(host):
        host.lab.run(1, [*render, "--check", "haproxy -c -f {}"])
        with host.running("haproxy", "-db", "-f", str(out)):
            wait_until(lambda: host.answers(8001) == {f"{it}:8080" for it in BACKENDS})

    assert " [::1]:8080 " in out.read_text()
    assert " named.test:8080 " in out.read_text()


def test_nginx_with_a_name_that_does_not_resolve(host: ProgramHost) -> None:
    """The template leaves the instance out until its name resolves."""
    out, main = host.directory / "lost.conf", host.directory / "lost-main.conf"
    main.write_text(NGINX.format(directory=host.directory, include=out))
    check = ["nginx", "-t", "-c", str(main)]
    others = {f"{BACKENDS[0]}:8080", "[::1]:8080", "named.test:8080"}

    def servers() -> set[str]:
        return set(re.findall(r"(?m)^ +server ([^ ;]+)", out.read_text()))

    template = str(EXAMPLES / "nginx" / "web.conf.j2")
    with with_a_lost_name(host), host.running(*RENDER, template, str(out)):
        wait_until(out.exists)
        wait_until(lambda: "# left out: gone.test:8080 does not resolve" in out.read_text())
        host.lab.run(1, check)
        assert servers() == others
        logs = [it.read_text() for it in host.directory.glob("*.log")]
        assert any("gone.test does not resolve" in it for it in logs)

        host.bind("127.0.0.1 localhost\n127.0.0.3 named.test gone.test\n", "/etc/hosts")
        wait_until(lambda: servers() == {*others, "gone.test:8080"})
        host.lab.run(1, check)


def test_nginx_by_template_under_load(host: ProgramHost) -> None:
    """At 10 changes a second there is no failed request, and at most 2 reloads a second."""
    out, log = host.directory / "web.conf", host.directory / "reloads"
    log.touch()
    render = [*RENDER, str(EXAMPLES / "nginx" / "web.conf.j2"), str(out)]
    ended, found = threading.Event(), set()

    def load():
        while not ended.is_set():
            found.add(get(8000))

    def reloads():
        return log.read_text().count("\n")

    with host.disco.register("web", port=8080, address=BACKENDS[0], id="always", ttl="1h"):
        host.lab.run(1, [*render, "--once"])
        with nginx(host, out) as reload:
            wait_until(lambda: host.get(8000) == f"{BACKENDS[0]}:8080")
            with host.running(*render, "--exec", f"{reload} && echo >> {log}"):
                loading = host.begin(load)
                try:
                    change_until(host, reloads)  # `render` may take seconds to start
                    began, before = time.monotonic(), reloads()
                    change_until(host, lambda: len(found) > 1 and reloads() >= before + RELOADS)
                    further, seconds = reloads() - before, time.monotonic() - began
                finally:
                    ended.set()
                loading.result(DEADLINE)

    assert found == {f"{address}:8080" for address in BACKENDS}
    assert further <= seconds * 2 + 2  # and one that was being written when the count began


def test_nginx_keeps_its_servers_beside_a_lone_agent_and_follows_after_a_failed_check(
    host: ProgramHost,
) -> None:
    """The servers are registered at another agent, which is gone when the proxy's restarts."""
    out, broken = host.directory / "lone.conf", host.directory / "broken"
    one, two = (f"{address}:8080" for address in BACKENDS)
    near, far = (str(host.directory / f"{it}.sock") for it in ("near", "far"))
    render = [*RENDER, str(EXAMPLES / "nginx" / "web.conf.j2"), str(out), "--socket", near]
    render += ["--wait-for-agent", "--allow-empty", "50ms"]

    def agent(path, *flags):
        flags += ("--node", Path(path).stem, "--socket", path, "--state-dir", f"{path}.state")
        flags += ("--cluster", "lone", "--set", "timing.restart_grace=0s")
        return host.running(sys.executable, "-m", "discoagent.agent", *flags)

    def has_said(text):
        return any(text in it.read_text() for it in host.directory.glob("*.log"))

    own = partial(agent, near, "--bind", "127.0.0.1:7810", "--join", "127.0.0.1:7820")
    with ExitStack() as agents, Disco(far, timeout=DEADLINE) as disco:
        agents.enter_context(agent(far, "--bind", "127.0.0.1:7820"))
        wait_until(Path(far).exists)
        for name, address in zip(("one", "two"), BACKENDS, strict=True):
            disco.register("web", port=8080, address=address, id=name, static=True, hold=False)
        agents.enter_context(own())
        host.lab.run(1, [*render, "--once"])
        with (
            nginx(host, out) as reload,
            host.running(*render, "--check", f"test ! -e {broken}", "--exec", reload),
        ):
            wait_until(lambda: host.answers(8000) == {one, two})
            broken.touch()
            disco.deregister("web/two")
            wait_until(partial(has_said, "broken` failed with code 1"))
            broken.unlink()
            wait_until(lambda: host.answers(8000) == {one})

            agents.close()
            with own():
                wait_until(partial(has_said, "the agent is alone, and may lack instances of web"))
                with pytest.raises(subprocess.CalledProcessError, match="exit status 5"):
                    host.lab.run(1, [*render, "--once", "--timeout", "1s"])
                assert host.answers(8000) == {one}


@contextmanager
def proxy(host: ProgramHost, example: str) -> Iterator[int]:
    """Run the proxy of an example for the present instances; the value is its port."""
    out = host.directory / "proxy.cfg"
    if example.endswith(".j2"):
        host.lab.run(1, [*RENDER, "--once", str(EXAMPLES / example), str(out)])
    else:
        out = EXAMPLES / example
    port = int(re.findall(r"(?:listen |bind :)(\d+)", out.read_text())[0])
    is_nginx = example.startswith("nginx")
    with nginx(host, out) if is_nginx else host.running("haproxy", "-db", "-f", str(out)):
        yield port


def counted(host: ProgramHost, port: int, calls: int, failing: Sequence[str] = ()) -> Counter[str]:
    """Count the answers to requests for which the `failing` servers have the status 500."""
    return host.inside(lambda: Counter(get(port, "/" + "/".join(failing)) for _ in range(calls)))


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("example", "unit"),
    [
        ("nginx/web.conf.j2", 1),
        ("haproxy/haproxy.cfg.j2", 1),
        ("haproxy/haproxy.cfg.j2", 3000),
        ("haproxy/haproxy-dns.cfg", 256),
    ],
)
def test_a_canary_gets_its_share(host: ProgramHost, example: str, unit: int) -> None:
    """The weights are 19, 1 and 0. Both proxies go round the servers, so chance has no part."""
    stable, canary = (f"{it}:8080" for it in BACKENDS)

    def register(address, weight, **options):
        weights = {"passing": weight * unit, "warning": 0}
        return host.disco.register(
            "web", port=8080, address=address, id=address, ttl="1h", weights=weights, **options
        )

    with (
        register(FOUR[0], 19),
        register(FOUR[1], 1),
        register(FOUR[2], 9, check=Check.ttl("1h")) as idle,
    ):
        idle.ttl("pass")  # or it would stay pending, and be left out for that
        idle.ttl("warn")
        with proxy(host, example) as port:
            wait_until(lambda: counted(host, port, 25).keys() == {stable, canary})
            found = counted(host, port, 200)

    assert found.keys() == {stable, canary}
    assert 8 <= found[canary] <= 12


@pytest.mark.release_only
@pytest.mark.parametrize("example", ["haproxy.cfg.j2", "haproxy-dns.cfg"])
def test_errors_take_out_one_server_but_not_most(host: ProgramHost, example: str) -> None:
    """Without a server, haproxy itself would answer with 503."""
    with ExitStack() as stack:
        for it in FOUR:
            stack.enter_context(host.disco.register("web", port=8080, address=it, id=it, ttl="1h"))
        port = stack.enter_context(proxy(host, f"haproxy/{example}"))
        wait_until(lambda: host.answers(port) == {f"{it}:8080" for it in FOUR})

        assert 3 <= counted(host, port, 100, FOUR[:1])["status 500"] <= 12
        assert 15 < counted(host, port, 240, FOUR[:3])[f"{FOUR[3]}:8080"] < 120
        assert counted(host, port, 40, FOUR) == {"status 500": 40}


def change_until(host, done):
    """Register and deregister an instance, 10 changes a second.

    The pauses vary, or `render` might look at the same moment of each cycle, and see no change.
    """
    end, pause = time.monotonic() + DEADLINE, partial(random.Random(1).uniform, 0.05, 0.15)
    while not done():
        assert time.monotonic() < end
        with host.disco.register("web", port=8080, address=BACKENDS[1], id="two", ttl="1h"):
            time.sleep(pause())
        time.sleep(pause())
