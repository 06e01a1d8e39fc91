"""npm's unmodified `phoenix` at both places, and `PresenceApp` under a real server."""

import json
import re
import shutil
import signal
import sys
from contextlib import ExitStack, contextmanager
from pathlib import Path
from queue import Queue

import pytest

from tests.doors.door import HttpDoor
from tests.doors.programs import get
from tests.house.project import PACKAGE
from tests.npm import environment_with
from tests.ports import free_port
from tests.processes import Running
from tests.soak import in_soak, in_turn
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.doors

CLIENT = str(Path(__file__).with_name("presence_client.js"))
CHAT = str(Path(__file__).with_name("chat_client.js"))
CROWD = str(Path(__file__).with_name("presence_crowd.js"))
NGINX_PROGRAM = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
GUIDE = (PACKAGE / "manual" / "presence.md").read_text(encoding="utf-8")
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
    {site}
}}
"""


@contextmanager
def uvicorn(host, app, token=""):
    """Serve an application of `presence_server`, and yield the URL for a `Socket`."""
    for module in ("fastapi", "uvicorn", "websockets"):
        pytest.importorskip(module)
    argv = [
        sys.executable,
        "-m",
        "uvicorn",
        f"tests.doors.presence.presence_server:{app}",
        "--port",
        "0",
    ]
    with Running(argv, {"DISCO_SOCKET": host.agent.socket, "TOKEN": token}) as server:
        yield f"ws://{server.line(r'running on http://(127.0.0.1:[0-9]+)')[1]}/socket"
        server.signal(signal.SIGTERM)
        server.code()
        assert not [it for it in server.lines if "ERROR" in it], server.lines


def meet(host, variables, *arguments):
    with Running(["node", CLIENT, *arguments], variables) as node:
        node.line("^done$")
        assert "event: 'shout' is unknown" in node.lines
    wait_until(lambda: not host.disco.presence("room:1"))


@pytest.mark.parametrize(("app", "token"), in_turn(["alone", "mounted"], ["", "a-token"]))
def test_the_application(host, node_environment, app, token):
    with uvicorn(host, app, token) as url:
        meet(host, node_environment, url, "application", token)


@pytest.mark.parametrize("token", ["", "a-token"])
def test_the_door(host, node_environment, tmp_path, token):
    (tmp_path / "token").write_text(token)
    (tmp_path / "agent.toml").write_text(
        f'[http]\ntoken_file = "{tmp_path}/token"' if token else ""
    )
    with HttpDoor(host.agent.socket, "--config", str(tmp_path / "agent.toml")) as door:
        meet(host, node_environment, f"ws://127.0.0.1:{door.port}/v1/socket", "door", token)


@pytest.fixture(params=["application", "door"])
def run_scenario(request, host, node_environment):
    """Yield a function that runs a scenario of `presence_crowd.js` against one of the servers."""

    def run(*arguments):
        with Running(["node", CROWD, url, request.param, *arguments], node_environment) as node:
            node.deadline = 3 * DEADLINE
            node.line("^done$")
        wait_until(lambda: not host.disco.presence("crowd"))

    if request.param == "application":
        with uvicorn(host, "alone") as url:
            yield run
    else:
        with HttpDoor(host.agent.socket) as door:
            url = f"ws://127.0.0.1:{door.port}/v1/socket"
            yield run


@pytest.mark.release_only
@pytest.mark.parametrize("seed", ["1", *map(in_soak, "234")])
def test_a_room_of_400_has_the_right_lists_after_random_changes(run_scenario, seed):
    run_scenario("largeRoom", seed)


@pytest.mark.release_only
def test_a_room_of_50_shows_each_version_and_a_rejoin_leaves_no_ghost(run_scenario):
    run_scenario("smallRoom")


@pytest.mark.skipif(not NGINX_PROGRAM, reason="missing: nginx")
def test_behind_nginx_the_log_names_the_header_that_is_missing(host, tmp_path):
    websockets = pytest.importorskip("websockets")
    from websockets.sync.client import connect

    advised = re.search(r"proxy_http_version[^}]*", GUIDE)[0]
    settings = {
        "advised": advised,
        "default": advised.replace("proxy_set_header Host $http_host;", ""),
        "portless": advised.replace("$http_host", "$host"),
        "plain": "",
    }
    port, config = free_port(), tmp_path / "nginx.conf"
    argv = [
        sys.executable,
        "-m",
        "uvicorn",
        "tests.doors.presence.presence_server:alone",
        "--port",
        "0",
    ]

    def status(path):
        try:
            with connect(f"ws://127.0.0.1:{port}/{path}", origin=f"http://127.0.0.1:{port}"):
                return 101
        except websockets.InvalidStatus as refusal:
            return refusal.response.status_code
        except ConnectionRefusedError:
            return None

    with Running(argv, {"DISCO_SOCKET": host.agent.socket, "TOKEN": ""}) as server:
        behind = server.line(r"running on http://(127.0.0.1:[0-9]+)")[1]
        places = [
            f"location /{k} {{ proxy_pass http://{behind}; {v} }}" for k, v in settings.items()
        ]
        site = f"server {{ listen 127.0.0.1:{port}; {' '.join(places)} }}"
        config.write_text(NGINX.format(directory=tmp_path, site=site))
        with Running([NGINX_PROGRAM, "-e", "stderr", "-c", str(config)]):
            wait_until(lambda: status("advised"))
            assert [status(it) for it in settings] == [101, 403, 403, 426]

        for seen in (behind, "127.0.0.1"):
            server.line(
                f"Origin 'http://127.0.0.1:{port}' does not match Host '{seen}'; .*http_host"
            )
        server.line("pass the headers Upgrade and Connection on")


@pytest.mark.release_only
@pytest.mark.skipif(not NGINX_PROGRAM, reason="missing: nginx")
def test_a_rolling_deployment_behind_the_guides_nginx_gives_no_502(host, tmp_path):
    pytest.importorskip("websockets")
    from websockets.sync.client import connect

    port, config, backends = free_port(), tmp_path / "nginx.conf", [free_port(), free_port()]
    site = re.search(r"```nginx\n([^`]*)```", GUIDE)[1]
    site = site.replace("listen 80;", f"listen 127.0.0.1:{port};")
    site, count = re.subn(
        r"10.0.0.(\d):8000", lambda it: f"127.0.0.1:{backends[int(it[1]) - 1]}", site
    )
    assert count == len(backends)
    config.write_text(NGINX.format(directory=tmp_path, site=site))
    argv = [
        sys.executable,
        "-m",
        "uvicorn",
        "tests.doors.presence.presence_server:mounted",
        "--port",
    ]
    environ = {"DISCO_SOCKET": host.agent.socket, "TOKEN": ""}

    def start(backend):
        server = stack.enter_context(Running([*argv, str(backend)], environ))
        server.line("running on http")
        return server

    def open_tabs():
        for _ in range(4):  # `connect` raises for a 502
            url = f"ws://127.0.0.1:{port}/socket/websocket"
            stack.enter_context(connect(url, origin=f"http://127.0.0.1:{port}"))
        assert "FastAPI" in get(port, "/openapi.json")

    with ExitStack() as stack:
        servers = [start(it) for it in backends]
        stack.enter_context(Running([NGINX_PROGRAM, "-e", "stderr", "-c", str(config)]))
        wait_until(lambda: "FastAPI" in str(get(port, "/openapi.json")))
        open_tabs()
        for server, backend in zip(servers, backends, strict=True):
            server.signal(signal.SIGTERM)
            server.code()
            open_tabs()
            start(backend)


def test_bad_sockets_under_uvicorn_cost_only_themselves(host):
    websockets = pytest.importorskip("websockets")
    from websockets.sync.client import connect

    def join(socket, name):
        socket.send(json.dumps(["1", "1", "bad", "phx_join", {"name": name}]))
        wait_until(lambda: name in host.disco.presence("bad"))

    with uvicorn(host, "mounted") as url:
        options = {"uri": f"{url}/websocket", "proxy": None, "compression": None}
        with pytest.raises(websockets.InvalidStatus, match="403"):
            connect(**options, origin="https://other.example")
        with connect(**options, max_queue=None) as good:
            join(good, "good")
            with connect(**options) as large:
                large.send("x" * 70_000)
                with pytest.raises(websockets.ConnectionClosedError, match="1009"):
                    large.recv()
            with connect(**options, close_timeout=0) as deaf:
                join(deaf, "deaf")
                noise = host.disco.track("bad", "noise")
                while "deaf" in host.disco.presence("bad"):
                    noise.update({"after": noise.ref, "text": "x" * 4_000})
            assert set(host.disco.presence("bad")) == {"good", "noise"}


@pytest.mark.parametrize("library", ["phoenix", "phoenix-channels"])
def test_phxsocket_exchanges_messages_with_a_client_of_either_protocol(host, library):
    phxsocket = pytest.importorskip("phxsocket")
    variables, received = environment_with(library), Queue()
    with (
        uvicorn(host, "chat") as url,
        host.disco.track("chat", "zoë"),
        Running(["node", CHAT, library, url, "bob"], variables) as node,
    ):
        node.line("^list.* zoë")
        client = phxsocket.Client(f"{url}/websocket")
        client.connect()
        try:
            channel = client.channel("chat", {"name": "alice"})
            channel.on("presence_state", received.put)
            channel.on("pong", received.put)
            channel.join()
            assert "zoë" in received.get(timeout=DEADLINE)
            channel.push("ping", {})
            assert received.get(timeout=DEADLINE) == {"name": "bob"}
        finally:
            client.close()
