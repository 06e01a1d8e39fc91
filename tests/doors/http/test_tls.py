"""The TLS listener of a real door: what it serves, its renewal, and its bounds."""

import asyncio
import signal
import socket
import ssl
import sys
from contextlib import ExitStack, closing
from http.client import HTTPResponse

import aiohttp
import pytest

from discoagent.doors.http import tls_listener
from discoagent.doors.http.certificate import Certificate
from discoagent.doors.http.connections import Connections
from discoagent.doors.http.tls_listener import TLS_CONNECTIONS_MAX, TLS_HANDSHAKES_MAX, TlsListener
from tests.agent.harness import scratch_directory
from tests.agent.health.servers import SHOP
from tests.doors.door import Host
from tests.doors.findings import warnings_of
from tests.doors.test_load import first, is_reset, register_large, request, rows_read
from tests.doors.tls_door import (
    LOCALHOST,
    READ_TOKEN,
    TOKEN,
    TlsDoor,
    block,
    dated,
    trusting,
    write_files,
    write_secret,
)
from tests.loop_time import skip
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture
def door(host, tmp_path):
    """Return a door that has only the read token."""
    with TlsDoor(host.agent.socket, tmp_path) as door:
        yield door
        door.signal(signal.SIGTERM)
        assert door.code() == 0


def send(client, path, **headers):
    client.sendall(request(f"GET {path}", host="localhost", X_Consul_Token=READ_TOKEN, **headers))
    return client


def status(client, path="/v1/services"):
    with HTTPResponse(send(client, path)) as response:
        response.begin()
        response.read()
        return response.status


def is_closed(client):
    """Wait until the door closes a connection, or sends something."""
    try:
        return client.recv(1) == b""
    except ConnectionError, ssl.SSLEOFError:
        return True


def served(door):
    """Return the certificate that a new connection gets."""
    pem = ssl.get_server_certificate(("127.0.0.1", door.tls_port), timeout=DEADLINE)
    return next(it for it in (LOCALHOST, SHOP) if block(it, "CERTIFICATE") == pem)


@pytest.mark.quick
def test_only_the_tls_listener_asks_for_the_token(door):
    assert door.ask_tls("/v1/members").json == door.ask("/v1/members").json
    assert door.ask_tls("/v1/members", token=None).json["error"]["kind"] == "token"
    assert door.ask_tls("/v1/members", Host="other.example").json["error"]["kind"] == "host"
    assert door.ask_tls("/ui", token=None).body == door.ask("/ui").body

    path, lease = "/v1/instances/local/one", {"ttl": "1h"}
    assert door.ask(path, "PUT", lease, X_Consul_Token=READ_TOKEN).status == 403
    assert door.ask(path, "PUT", lease).status == 200


def test_the_end_of_a_connection(door):
    """Either side announces it, so that the other knows that nothing was cut off."""
    with door.connect() as client:
        client.suppress_ragged_eofs = False
        send(client, "/v1/status/leader", Connection="close")
        assert b"".join(iter(client.recv, b"")).startswith(b"HTTP/1.1 200")
    with door.connect() as client:
        assert status(client) == 200
        assert is_closed(client.unwrap())


@pytest.mark.quick
async def test_changes_and_the_presence_socket(host, tmp_path):
    """The other token is enough for TLS. The body has many records."""
    settings = {"token_file": "token", "read_token_file": ""}
    with TlsDoor(host.agent.socket, tmp_path, settings) as door:
        async with aiohttp.ClientSession(
            f"https://127.0.0.1:{door.tls_port}",
            headers={"X-Consul-Token": TOKEN},
            connector=aiohttp.TCPConnector(ssl=trusting()),
        ) as session:
            body = '{"ttl": "1h",' + " " * 250_000 + '"port": 7}'
            async with session.put("/v1/instances/sent/one", data=body) as response:
                assert (await response.json())["port"] == 7
            async with session.ws_connect("/v1/socket/websocket") as presence:
                await presence.send_json([None, "1", "phoenix", "heartbeat", {}])
                assert (await presence.receive_json())[4]["status"] == "ok"


def test_a_blocking_query_and_a_stream_outlast_the_agent(tmp_path):
    with (
        scratch_directory() as directory,
        Host(directory) as host,
        TlsDoor(host.agent.socket, tmp_path) as door,
        door.connect() as waiting,
        door.connect() as streaming,
        HTTPResponse(send(streaming, "/v1/watch?service=late")) as events,
    ):
        events.begin()
        assert b"event: synced\n" in events
        index = door.ask_tls("/v1/health/service/late").headers["X-Consul-Index"]
        send(waiting, f"/v1/health/service/late?index={index}")

        host.restart_agent()
        host.disco.register("late", port=1)

        assert b"event: added\n" in events
        assert rows_read(waiting) == 1
        door.signal(signal.SIGTERM)
        assert door.code() == 0


def test_slow_readers(host, tmp_path):
    """A long answer arrives whole through small buffers, and an unread stream is reset."""
    register_large(host, "long", 55)
    with TlsDoor(host.agent.socket, tmp_path, module="tests.doors.http.low_limits") as door:
        wait_until(lambda: len(door.ask_tls(first(55, "long")).json) == 55)
        with socket.socket() as plain:
            plain.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4_096)
            plain.settimeout(DEADLINE)
            plain.connect(("127.0.0.1", door.tls_port))
            with trusting().wrap_socket(plain, server_hostname="localhost") as client:
                assert is_reset(send(client, "/v1/watch?service=long"))
        door.line("a client at 127.0.0.1 that does not read its events")


def test_failed_handshakes_are_explained(door):
    with socket.create_connection(("127.0.0.1", door.tls_port), DEADLINE) as client:
        assert is_closed(send(client, "/metrics"))
    door.line("handshake with a client at 127.0.0.1 failed: it speaks plain HTTP; let it use https")

    with pytest.raises(ssl.SSLCertVerificationError):
        door.connect(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT))
    door.line("failed: it does not accept the certificate")


def test_renewal(host, door, tmp_path):
    """The certificate is replaced first. Until its key follows, the old pair is served."""
    with door.connect() as earlier:
        write_secret(tmp_path / "http.pem", block(SHOP, "CERTIFICATE"))
        warning = door.line("the old certificate stays in use: .*KEY_VALUES_MISMATCH")[0]
        assert all(f"{tmp_path}/{it}" in warning for it in ("http.pem", "http.key"))
        assert served(door) == LOCALHOST
        wait_until(lambda: warning in "".join(warnings_of(host.agent, "http")))

        write_secret(tmp_path / "http.key", block(SHOP, "PRIVATE KEY"))
        door.line("serving the new certificate")
        assert served(door) == SHOP
        assert status(earlier) == 200
        wait_until(lambda: not warnings_of(host.agent, "http"))


def test_an_expired_certificate_is_a_warning_until_its_renewal(host, tmp_path):
    write_secret(tmp_path / "old.pem", dated(-90, -1))
    warning = f"the certificate in {tmp_path}/old.pem expired at"

    code, text = ran(host, tmp_path, "--check-config", tls_cert_file="old.pem")
    assert (code, f"warning: http.tls_cert_file: {warning}" in text) == (0, True), text

    with TlsDoor(host.agent.socket, tmp_path, {"tls_cert_file": "old.pem"}) as door:
        wait_until(lambda: warning in "".join(warnings_of(host.agent, "http")))
        write_secret(tmp_path / "old.pem", dated(-1, 89))
        door.line("serving the new certificate")
        wait_until(lambda: not warnings_of(host.agent, "http"))
        assert "".join(door.lines).count(warning) == 1


@pytest.fixture
def patient_door(host, tmp_path):
    with TlsDoor(host.agent.socket, tmp_path, module="tests.doors.http.slow_handshakes") as door:
        yield door


def test_clients_that_connect_together_are_all_served(patient_door):
    """All have connected before the first one begins its handshake."""
    door = patient_door
    with ExitStack() as stack:
        clients = [
            stack.enter_context(socket.create_connection(("127.0.0.1", door.tls_port), DEADLINE))
            for _ in range(200)
        ]
        assert door.ask_tls("/v1/services").status == 200  # so all have been accepted
        for plain in clients:
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            client = stack.enter_context(trusting().wrap_socket(plain, server_hostname="localhost"))
            assert status(client) == 200


def test_silent_clients_leave_files_for_the_agent(host, tmp_path):
    """With 200 files the door has 100 places, and needs the rest for itself."""
    with TlsDoor(host.agent.socket, tmp_path, files=200) as door, ExitStack() as stack:
        for _ in range(TLS_HANDSHAKES_MAX):
            stack.enter_context(socket.create_connection(("127.0.0.1", door.tls_port), DEADLINE))

        door.line("100 TLS handshakes are open, the maximum")
        assert door.ask_tls("/v1/status").status == 200


def test_silent_clients_displace_only_each_other(patient_door):
    door = patient_door
    with ExitStack() as stack:
        established = stack.enter_context(door.connect())
        assert status(established) == 200
        silent = [
            stack.enter_context(socket.create_connection(("127.0.0.1", door.tls_port), DEADLINE))
            for _ in range(TLS_HANDSHAKES_MAX + 20)
        ]
        door.line("256 TLS handshakes are open, the maximum, so the door closes the oldest")
        assert all(map(is_closed, silent[:20]))
        assert status(established) == 200
        with trusting().wrap_socket(silent[20], server_hostname="localhost") as oldest_left:
            assert status(oldest_left) == 200
        assert door.ask_tls("/v1/services").status == 200


def test_the_limit_of_established_connections(door):
    """The oldest idle one makes room. If all are busy, a new one is refused."""

    def streaming(client):
        assert send(client, "/v1/watch?service=none").recv(12) == b"HTTP/1.1 200"

    with ExitStack() as stack:
        clients = [stack.enter_context(door.connect()) for _ in range(TLS_CONNECTIONS_MAX)]
        busy, idle, *others = clients
        streaming(busy)
        newest = stack.enter_context(door.connect())
        assert is_closed(idle)
        door.line("256 TLS connections are open, the maximum, so the door closes idle ones")

        for client in (*others, newest):
            streaming(client)
        assert is_closed(stack.enter_context(door.connect()))
        door.line("256 TLS connections are open, the maximum, so the door refuses new ones")
        assert door.ask("/v1/services").status == 200


def test_a_client_without_a_token_holds_no_place(host, tmp_path):
    """It asks for the dashboard, which is a long answer, and does not read it."""
    door = TlsDoor(host.agent.socket, tmp_path, module="tests.doors.http.small_buffers")
    with door, ExitStack() as stack:
        unread = stack.enter_context(door.connect())
        unread.sendall(request("GET /ui", host="localhost") * 30)
        assert unread.recv(12) == b"HTTP/1.1 200"
        for _ in range(TLS_CONNECTIONS_MAX):
            stack.enter_context(door.connect())
        door.line("so the door closes idle ones")

        assert len(b"".join(iter(unread.recv, b""))) < 29 * len(door.ask("/ui").body)


async def test_a_handshake_has_a_deadline(monkeypatch):
    monkeypatch.setattr(tls_listener, "TLS_HANDSHAKE_SECONDS", 0.01)
    certificate = Certificate(str(LOCALHOST), str(LOCALHOST))
    tls = TlsListener(certificate, asyncio.Protocol, Connections(1))
    async with await asyncio.get_running_loop().create_server(tls.accept, "127.0.0.1") as server:
        reader, writer = await asyncio.open_connection(*server.sockets[0].getsockname())
        with closing(writer):
            assert await asyncio.wait_for(reader.read(), DEADLINE) == b""


async def test_an_established_connection_outlives_that_deadline():
    async def echo(reader, writer):
        with closing(writer):
            for _ in range(2):
                writer.write(await reader.readline())

    def accept():
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), echo)

    loop = asyncio.get_running_loop()
    tls = TlsListener(Certificate(str(LOCALHOST), str(LOCALHOST)), accept, Connections(1))
    async with await loop.create_server(tls.accept, "127.0.0.1") as server:
        address = server.sockets[0].getsockname()
        reader, writer = await asyncio.open_connection(*address, ssl=trusting())
        with closing(writer):
            writer.write(b"before\n")
            assert await reader.readline() == b"before\n"
            await skip(tls_listener.TLS_HANDSHAKE_SECONDS)
            writer.write(b"after\n")
            assert await reader.readline() == b"after\n"


def ran(host, directory, *flags, **settings):
    """Run a door that ends by itself; return its exit code and its output."""
    door = [sys.executable, "-m", "discoagent.doors.http", "--socket", host.agent.socket]
    file = write_files(directory, **{"listen": "127.0.0.1:0", **settings})
    with Running([*door, "--config", str(file), *flags]) as program:
        return program.code(), "\n".join(program.lines)


@pytest.mark.parametrize(
    ("settings", "said"),
    [
        ({"tls_key_file": ""}, "come together; set http.tls_key_file, too"),
        ({"tls_listen": ""}, "come together; set http.tls_listen, too"),
        ({"tls_listen": "8501:x"}, "http.tls_listen '8501:x'"),
        ({"listen": "127.0.0.1:1", "tls_listen": "[::]:1"}, "has the port of http.listen"),
        ({"read_token_file": ""}, "http.tls_listen requires a token"),
        ({"listen": "0.0.0.0:0"}, "is open to other hosts, which requires a token"),
        ({"read_token_file": "http.pem"}, "http.read_token_file: "),
        ({"token_file": "read.token"}, "has the same token as http.token_file"),
        ({"tls_cert_file": "none.pem"}, "http.tls_cert_file: there is neither"),
        ({"tls_key_file": str(SHOP)}, "KEY_VALUES_MISMATCH"),
    ],
)
def test_the_start_and_its_check_refuse_the_same(host, tmp_path, settings, said):
    for flags in ([], ["--check-config"]):
        code, text = ran(host, tmp_path, *flags, **settings)
        assert (code, said in text) == (2, True), text


def test_a_port_in_use(host, tmp_path):
    address = f"127.0.0.1:{host.door.port}"
    code, text = ran(host, tmp_path, tls_listen=address)

    assert code == 6
    assert f"cannot listen on {address}: Address already in use" in text


def test_warnings_are_no_refusal(host):
    with scratch_directory() as directory:
        (token := directory / "open.token").write_text("open")
        (key := directory / "open.key").write_text(LOCALHOST.read_text())
        for path in (token, key):
            path.chmod(0o644)
        settings = {"read_token_file": token.name, "tls_key_file": key.name}
        code, text = ran(host, directory, "--check-config", **settings)
        with TlsDoor(host.agent.socket, directory, settings) as door:
            for field, path in (("read_token_file", token), ("tls_key_file", key)):
                warning = f"warning: http.{field}: {path} may be read by all users; chmod 600 it"
                assert (code, warning in text, warning in "".join(door.lines)) == (0, True, True), (
                    text
                )

        no_tls = dict.fromkeys(("tls_listen", "tls_cert_file", "tls_key_file"), "")
        code, text = ran(host, directory, "--check-config", **no_tls)
        assert (code, "warning: http.read_token_file protects nothing" in text) == (0, True)
