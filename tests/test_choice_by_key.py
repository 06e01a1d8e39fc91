"""A key gives the same instance by library, `discoctl`, HTTP and the adapters, on two hosts."""

import json
import threading
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from io import StringIO
from urllib.parse import urlencode

import pytest

from discoagent import Disco, InvalidRequest
from discoagent.cli import main
from tests.adapters.callers import CALLERS
from tests.agent.harness import Cluster
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

# For the weights below; computed with sha256sum and perl, from the formula in the reference.
ORDERS = {
    "user:7": ["cache-1@b", "cache-2@b", "cache-2@a", "cache-1@a"],
    "user:8": ["cache-2@b", "cache-1@a", "cache-1@b", "cache-2@a"],
    "zoë": ["cache-2@b", "cache-1@b", "cache-2@a", "cache-1@a"],
    "键 +&": ["cache-2@b", "cache-1@a", "cache-1@b", "cache-2@a"],
}
WEIGHTS = {"cache-1@a": 1, "cache-1@b": 5, "cache-2@a": 1, "cache-2@b": 20}
KEYS = [f"k{it}" for it in range(100)]


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(self.server.instance.encode())

    def log_message(self, *_):
        pass


@pytest.fixture
def cluster():
    """Each instance answers with its name, and has its id as a tag and as the meta `is`."""
    with Cluster("a", "b") as cluster, ExitStack() as stack:
        for instance, weight in WEIGHTS.items():
            server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Handler))
            server.instance = instance
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
            name, node = instance.split("@")
            with client(cluster, node) as disco:
                disco.register(
                    "cache",
                    id=name,
                    address="127.0.0.1",
                    port=server.server_port,
                    tags=[name],
                    meta={"is": name},
                    weights={"passing": weight, "warning": 1},
                    static=True,
                    wait_seen="all",
                )
        yield cluster


def client(cluster, node, **options):
    return Disco(cluster[node].socket, timeout=DEADLINE, **options)


def name(instance):
    return f"{instance.id}@{instance.node}"


def names(found):
    return [f"{it['id']}@{it['node']}" for it in found]


def discoctl(socket, *options):
    """Return the exit code of `resolve`, and the JSON that it prints."""
    argv = ["--socket", socket, "--timeout", f"{DEADLINE}s", "resolve", "cache", "-o", "json"]
    with redirect_stdout(StringIO()) as out, redirect_stderr(out):
        code = main.main([*argv, *options], standalone_mode=False)
    return code, json.loads(out.getvalue())


def choices(disco):
    return [name(disco.resolve("cache", key=key)) for key in KEYS]


@pytest.mark.quick("b")
@pytest.mark.parametrize("node", ["a", "b"])
@pytest.mark.usefixtures("patient_clients")
def test_every_way_gives_the_same_instance(cluster, node):
    socket = cluster[node].socket
    with ExitStack() as stack:
        door = stack.enter_context(HttpDoor(socket))
        clients = [stack.enter_context(client(cluster, node, require=it)) for it in (True, False)]
        callers = [stack.enter_context(it(socket)) for it in CALLERS.values()]

        def over_http(**query):
            return names(door.ask(f"/v1/resolve/cache?{urlencode(query)}").json)

        def firsts(key, host, **options):
            url, headers = f"http://{host}.service.disco.internal", {"X-Disco-Key": key.encode()}
            called = {call("GET", url, headers=headers).text for call in callers}
            return called | {name(it.resolve("cache", key=key, **options)) for it in clients}

        for key, order in ORDERS.items():
            assert firsts(key, "cache") == {order[0]}
            assert over_http(key=key) == order
            assert names(discoctl(socket, "--key", key)[1]) == order
            assert names([discoctl(socket, "--key", key, "--one")[1]]) == order[:1]

            ones = [it for it in order if it.startswith("cache-1")]
            assert firsts(key, "cache-1.cache", tag="cache-1") == {ones[0]}
            assert over_http(key=key, tag="cache-1") == ones

            preferred = ones + [it for it in order if it not in ones]
            assert name(clients[0].resolve("cache", key=key, prefer={"is": "cache-1"})) == ones[0]
            assert over_http(key=key, prefer="is=cache-1") == preferred
            assert names(discoctl(socket, "--key", key, "--prefer", "is=cache-1")[1]) == preferred

        for query in ("key=", "key=a&key=b"):
            refused = door.ask(f"/v1/resolve/cache?{query}")
            assert (refused.status, refused.json["error"]["field"]) == (400, "key")


def test_a_restart_of_an_agent_moves_no_key(cluster):
    with client(cluster, "a") as here, client(cluster, "b", require=False) as there:
        before = choices(here)
        assert choices(there) == before
        assert {it[-1] for it in before} == {"a", "b"}

        cluster["b"].stop()
        wait_until(lambda: here.get("cache/cache-1@b").state == "restarting")
        assert choices(here) == choices(there) == before
        assert there.stale

        cluster.start("b")
        assert choices(here) == choices(there) == before


def test_a_new_instance_moves_only_the_keys_that_it_gets(cluster):
    with client(cluster, "a") as here, client(cluster, "b") as there:
        before = choices(here)

        weights = {"passing": 9, "warning": 1}
        with there.register("cache", id="new", port=1, weights=weights, wait_seen="all"):
            moved = [new for old, new in zip(before, choices(here), strict=True) if new != old]

        assert set(moved) == {"new@b"}
        assert 15 < len(moved) < 35  # it has a quarter of the weight
        wait_until(lambda: choices(here) == before)


@pytest.mark.parametrize(
    "options",
    [{"key": ""}, {"key": 7}, {"key": b"k"}, {"key": "\udcff"}, {"key": "k", "near": True}],
    ids=ascii,
)
def test_a_bad_key_is_refused_before_the_agent_is_asked(tmp_path, options):
    with Disco(str(tmp_path / "none")) as disco, pytest.raises(InvalidRequest) as raised:
        disco.resolve("cache", **options)

    assert raised.value.field == "key"


@pytest.mark.parametrize("options", [("--key", ""), ("--key", "k", "--near")])
def test_discoctl_refuses_a_bad_key(tmp_path, options):
    code, printed = discoctl(str(tmp_path / "none"), *options)

    assert (code, printed["error"]["field"]) == (2, "key")
