"""The options for TLS at real agents: by each way to register, and through a restart."""

import asyncio
import shutil
import socket
import threading
from contextlib import contextmanager

import pytest

from discoagent.cli import main as discoctl
from discoagent.client import Disco
from discoagent.model.check import Check
from tests.agent.harness import FRESH, scratch_directory, start_agent
from tests.agent.health.servers import PRIVATE_CA, SHOP, certified, says, serving
from tests.doors.door import HttpDoor
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

NAMED, UNVERIFIED = {"tls_server_name": "shop.example"}, {"tls_skip_verify": True}
SERVICE_FILE = """
[[service]]
name = "file"
port = {port}
check = [
    {{ http = "https:/", interval = "300ms", timeout = "60s", tls_server_name = "shop.example" }},
    {{ http = "https:/", interval = "300ms", timeout = "60s", tls_skip_verify = true }},
]
"""
NGINX_PROGRAM = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
NGINX = """
daemon off;
master_process off;
pid {directory}/nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path {directory}/temp;
    fastcgi_temp_path {directory}/temp;
    proxy_temp_path {directory}/temp;
    scgi_temp_path {directory}/temp;
    uwsgi_temp_path {directory}/temp;
    server {{ listen 127.0.0.1:{port} ssl default_server; ssl_reject_handshake on; return 444; }}
    server {{
        listen 127.0.0.1:{port} ssl;
        server_name admin.example;
        ssl_certificate {pem};
        ssl_certificate_key {pem};
        auth_basic admin;
        auth_basic_user_file {directory}/users;
        location = /old {{ return 302 /users; }}
        location = /users {{ root {directory}; }}
    }}
    server {{
        listen 127.0.0.1:{port} ssl;
        server_name shop.example 127.0.0.1;
        ssl_certificate {pem};
        ssl_certificate_key {pem};
        location = /old {{ return 302 /größe; }}
        location = /größe {{ return 200 ok; }}
        location = /slow {{ limit_rate_after 1k; limit_rate 1; return 200 "ok{padding}"; }}
    }}
}}
"""


@contextmanager
def shop():
    """Serve HTTPS for shop.example in a thread; give the port."""
    with asyncio.Runner() as runner:
        loop, server = runner.get_loop(), serving(says("200 OK"), certified(SHOP))
        port = runner.run(server.__aenter__())
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        try:
            yield port
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
            runner.run(server.__aexit__(None, None, None))


def outcomes(disco, name):
    """Wait until each check of an instance has run; return its options for TLS and its output."""
    wait_until(lambda: all(it["output"] for it in disco.get(name).checks))
    return [
        ({key: value for key, value in it.items() if key.startswith("tls_")}, it["output"])
        for it in disco.get(name).checks
    ]


def test_every_way_to_register_and_a_restart(monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(PRIVATE_CA))
    names = ("file", "library", "command", "http", "consul")
    expected = dict.fromkeys(names, [(NAMED, "200 OK"), (UNVERIFIED, "200 OK")])  # noqa: RUF024
    with shop() as port, scratch_directory() as directory:
        (directory / "agent.toml").touch()
        (directory / "services.d").mkdir()
        (directory / "services.d" / "shop.toml").write_text(SERVICE_FILE.format(port=port))
        config = ["--config", str(directory / "agent.toml")]
        url, times = f"https://127.0.0.1:{port}/", {"interval": "300ms", "timeout": "60s"}
        with (
            start_agent(directory, arguments=config) as agent,
            Disco(agent.socket, timeout=DEADLINE) as disco,
            HttpDoor(agent.socket) as door,
        ):
            checks = [Check.http(url, **times, **each) for each in (NAMED, UNVERIFIED)]
            disco.register("library", check=checks)
            flag = f"--check={url},interval=300ms,timeout=60s"
            flags = [f"{flag},tls_server_name=shop.example", f"{flag},tls_skip_verify=true"]
            words = ["--socket", agent.socket, "register", "command", "--static", *flags]
            assert discoctl.main(words, standalone_mode=False) == 0
            tables = [{"http": url, **times, **each} for each in (NAMED, UNVERIFIED)]
            body = {"ttl": "1h", "checks": tables}
            assert door.ask("/v1/instances/http/http", "PUT", body).status < 300
            consul = [{"TLSServerName": "shop.example"}, {"TLSSkipVerify": True}]
            body = {"Name": "consul", "Checks": [{"HTTP": url, **times, **it} for it in consul]}
            assert door.ask("/v1/agent/service/register", "PUT", body).status == 200
            assert {name: outcomes(disco, name) for name in names} == expected

            agent.stop()
            with start_agent(directory, arguments=config):
                wait_until(lambda: len(disco.list()) == len(names))
                assert {name: outcomes(disco, name) for name in names} == expected
                disco.close()  # while there is an agent to deregister at


@pytest.mark.quick
def test_an_agent_that_starts_as_on_a_host(monkeypatch):
    """Not by fork, so it has only the modules that it imports itself, in its own order."""
    monkeypatch.setenv("SSL_CERT_FILE", str(PRIVATE_CA))
    with (
        shop() as port,
        scratch_directory() as directory,
        start_agent(directory, program=FRESH) as agent,
        Disco(agent.socket, timeout=DEADLINE) as disco,
    ):
        url = f"https://127.0.0.1:{port}/"
        checks = [Check.http(url, timeout="60s", **each) for each in (NAMED, UNVERIFIED)]
        disco.register("shop", check=checks)

        assert outcomes(disco, "shop") == [(NAMED, "200 OK"), (UNVERIFIED, "200 OK")]


@pytest.mark.doors
@pytest.mark.skipif(not NGINX_PROGRAM, reason="missing: nginx")
def test_nginx(monkeypatch):
    """It refuses a handshake without its name, redirects in raw UTF-8, and stalls in a body.

    A second site is chosen by `Host`, needs a password, and redirects to its own name.
    """
    monkeypatch.setenv("SSL_CERT_FILE", str(PRIVATE_CA))
    port = free_port()

    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with scratch_directory() as directory:
        (directory / "users").write_text("ann:{PLAIN}p/w\n")
        config = directory / "nginx.conf"
        config.write_text(
            NGINX.format(directory=directory, port=port, pem=SHOP, padding="." * 3000)
        )
        with (
            Running([NGINX_PROGRAM, "-e", "stderr", "-c", str(config)]),
            start_agent(directory) as agent,
            Disco(agent.socket, timeout=DEADLINE) as disco,
        ):
            wait_until(listens)
            checks = [
                Check.http("https:/old", timeout="60s", match="ok", **NAMED),
                Check.http("https:/old", timeout="60s", **NAMED, **UNVERIFIED),
                Check.http("https:/slow", timeout="60s", match="ok", **NAMED),
                Check.http("https:/old", timeout="60s", **UNVERIFIED),
            ]
            disco.register("shop", address="127.0.0.1", port=port, check=checks)
            *passing, unnamed = (output for _, output in outcomes(disco, "shop"))
            checks = [
                Check.http(
                    f"https://{user}127.0.0.1:{port}/old", timeout="60s", header=header, **NAMED
                )
                for user, header in (
                    ("ann:p%2Fw@", {"Host": "admin.example"}),
                    ("", {"Host": "admin.example", "Authorization": "Basic YW5uOnAvdw=="}),
                    ("ann:wrong@", {"Host": "admin.example"}),
                    ("ann:p%2Fw@", {"Host": "other.example"}),
                )
            ]
            disco.register("admin", check=checks)
            *statuses, refused = (output for _, output in outcomes(disco, "admin"))

    assert [it[:3] for it in statuses] == ["200", "200", "401"]
    assert "closed before the end" in refused
    assert [it[:9] for it in passing] == ["200 OK\nok"] * 3
    assert "unrecognized name" in unnamed
