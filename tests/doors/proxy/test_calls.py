"""What a caller of the proxy gets, with a real haproxy."""

import socket
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.parse import quote

import pytest

from discoagent.cli.commands.proxy.configuration import has_ipv6
from tests.doors.other_users import HANDSHAKE
from tests.doors.proxy.world import world
from tests.ports import free_port
from tests.waiting import wait_until

pytestmark = pytest.mark.doors

OPEN_CALLS_MAX = 40
needs_ipv6 = pytest.mark.skipif(not has_ipv6(), reason="missing: the address ::1")


@pytest.fixture(scope="module")
def proxy():
    with world(constants={"configuration.OPEN_CALLS_MAX": OPEN_CALLS_MAX}) as made:
        yield made


@pytest.fixture(scope="module")
def echo(proxy):
    """A service `echo` with one instance."""
    server = proxy.server()
    proxy.register("echo", server.port)
    proxy.wait_for("echo", [server.port])
    return server


@pytest.mark.parametrize(
    ("host", "sent", "seen"),
    [
        ("echo.localhost:8400", "/a/b?id=7&x=%2F", "/a/b?id=7&x=%2F"),
        ("ECHO.Localhost", "/a//../b", "/a//../b"),
        ("127.0.0.1:8400", "/echo/a/b?id=7", "/a/b?id=7"),
        ("localhost", "/Echo?id=7", "/?id=7"),
        ("[::1]:8400", "/echo/", "/"),
    ],
)
def test_both_forms_of_the_url(proxy, echo, host, sent, seen):
    answer = proxy.call(None, sent, headers={"Host": host})

    assert (answer.port, answer.seen["path"]) == (echo.port, seen)
    assert answer.seen["headers"]["host"] == "echo.service.disco.internal"


@pytest.mark.parametrize(
    ("location", "by_host", "by_path"),
    [
        ("/login?a=1", "/login?a=1", "/echo/login?a=1"),
        ("/", "/", "/echo/"),
        ("http://echo.service.disco.internal/x", "/x", "/echo/x"),
        ("http://echo.service.disco.internal:8080/x/", "/x/", "/echo/x/"),
        ("//echo.service.disco.internal/x", "/x", "/echo/x"),
        ("http://echo.service.disco.internal?q", "/?q", "/echo/?q"),
        ("http://echo.service.disco.internal//example.test", "/example.test", "/echo/example.test"),
        *((it, it, it) for it in ("next", "//example.test/", "http://db.service.disco.internal/")),
    ],
)
@pytest.mark.usefixtures("echo")
def test_a_redirect_within_the_service_stays_there(proxy, location, by_host, by_path):
    path = f"/redirect?{quote(location)}"

    assert proxy.call("echo", path).location == by_host
    assert proxy.call(None, f"/echo{path}").location == by_path


@pytest.mark.parametrize(
    "host",
    [
        "example.test",
        "echo.localhost.example.test",
        "127.0.0.1.example.test",
        "localhost,x.example.test",
        "x.example.test,echo.localhost",
        "echo.service.disco.internal",
    ],
)
def test_a_foreign_host_is_refused(proxy, echo, host):
    """Also with the header of a gateway, which a page can add for its own origin."""
    before = len(echo.calls)
    answer = proxy.call(None, "/echo/", headers={"Host": host, "X-Forwarded-For": "10.0.0.1"})

    assert len(echo.calls) == before
    if "," not in host or answer.status != 400:  # haproxy 3.0 refuses a comma itself
        assert (answer.status, "the Host must be" in answer.text) == (421, True)


def test_an_instance_at_the_port_of_the_proxy_makes_no_loop(proxy):
    proxy.register("loop", proxy.port)
    proxy.wait_for("loop", [proxy.port])

    assert proxy.call("loop", "/loop/").status == 421


@pytest.mark.parametrize(
    ("headers", "by_host", "by_path"),
    [
        ({"Origin": "https://example.test"}, 403, 403),
        ({"Origin": "null"}, 403, 403),
        ({"Origin": "http://other.localhost:{port}"}, 403, 403),
        ({"Origin": "http://localhost:3000"}, 403, 403),
        ({"Sec-Fetch-Site": "cross-site"}, 403, 403),
        ({"Sec-Fetch-Site": "same-site"}, 403, 403),
        ({"Sec-Fetch-Site": "none"}, 200, 403),
        ({"Sec-Fetch-Site": "same-origin"}, 200, 403),
        ({"Origin": "http://echo.localhost:{port}"}, 200, 403),
        ({"Origin": "http://127.0.0.1:{port}"}, 403, 200),
        ({"Sec-Fetch-Mode": "cors"}, 200, 200),  # Node.js
        (
            {"Origin": "https://a.test", "Sec-Fetch-Site": "same-site", "X-Forwarded-For": "::1"},
            200,
            200,
        ),
    ],
)
@pytest.mark.usefixtures("echo")
def test_a_web_page_is_refused(proxy, headers, by_host, by_path):
    headers = {name: it.format(port=proxy.port) for name, it in headers.items()}

    assert proxy.call("echo", headers=headers).status == by_host
    assert proxy.call(None, "/echo/", headers=headers).status == by_path


def test_the_error_names_an_unknown_or_unreachable_service(proxy):
    proxy.register("closed", port := free_port())
    proxy.wait_for("closed", [port])

    for name in ("misspelt", "closed"):
        answer = proxy.call(name)
        assert answer.status == 503
        assert f"no reachable instance of {name};" in answer.text
    for path in ("/", "/%0a<b>"):
        answer = proxy.call(None, path)
        assert (answer.status, "name a service" in answer.text) == (404, True)


def test_the_spellings_of_a_name_are_one_service(proxy):
    servers = {name: proxy.server() for name in ("Mixed.Case", "mixed.case")}
    for name, server in servers.items():
        proxy.register(name, server.port)
    proxy.wait_for("mixed.case", ports := {it.port for it in servers.values()})

    assert proxy.spread("mixed.case", 60).keys() == ports


@needs_ipv6
def test_ipv6(proxy):
    server = proxy.server(address="::1")
    proxy.register("six", server.port, "::1")
    proxy.wait_for("six", [server.port])

    with proxy.caller("::1") as caller:
        assert caller.call("six").port == server.port
    with socket.socket(socket.AF_INET6) as rival, pytest.raises(OSError, match="in use"):  # noqa: PT012
        rival.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        rival.bind(("::1", proxy.port))


def test_a_websocket(proxy, echo):
    with proxy.caller() as caller:
        caller.begin("echo", headers=HANDSHAKE)
        with caller.sock.makefile("rb") as link:
            assert link.readline().split()[1] == b"101"
            assert f"x-port: {echo.port}\r\n".encode() in list(iter(link.readline, b"\r\n"))
            caller.sock.sendall(b"hello\n")
            assert link.readline() == b"hello\n"


def test_the_offer_of_http_2_is_not_passed_on(proxy, echo):
    """Java sends it by default. A server that accepts would keep all further calls."""
    answer = proxy.call("echo", headers={"Connection": "Upgrade", "Upgrade": "h2c"})

    assert (answer.port, "upgrade" in answer.seen["headers"]) == (echo.port, False)


def test_the_events_of_a_stream_are_not_held_back(proxy):
    """The kernel would hold each for 200 ms. The quickest one does not depend on the load."""
    name, server = proxy.service(200)
    with proxy.caller() as caller:
        caller.begin(name, "/stream")
        stream, seconds = caller.getresponse(), []
        for _ in range(20):
            began = time.monotonic()
            server.events.put(b"event\n")
            assert stream.readline() == b"event\n"
            seconds.append(time.monotonic() - began)

    assert min(seconds) < 0.15


def test_a_call_leaves_no_connection_in_time_wait(proxy):
    name, server = proxy.service(200)
    proxy.spread(name, 50)

    def states():
        rows = map(str.split, Path("/proc/net/tcp").read_text().splitlines())
        return Counter(it[3] for it in rows if f"0100007F:{server.port:04X}" in it[1:3])

    wait_until(lambda: states().keys() <= {"0A", "06"})  # LISTEN and TIME_WAIT
    assert states()["06"] == 0


def test_a_canary_gets_its_share(proxy):
    name, main, canary = proxy.service(200, 200)
    proxy.register(name, main.port, tags="blue")
    proxy.disco.weight_traffic(name, 19, tag="blue")
    wait_until(lambda: proxy.written()[f"to:{name}", "127.0.0.1", main.port] > 200)
    proxy.wait_for(name, [main.port, canary.port])

    assert 60 <= proxy.spread(name, 2_000)[canary.port] <= 140


def test_instances_that_are_added_later_get_even_shares(proxy):
    name, *servers = proxy.service(200)
    reloads = proxy.reloads
    servers += [proxy.server() for _ in range(7)]
    for server in servers:
        proxy.register(name, server.port)
    proxy.wait_for(name, [it.port for it in servers])

    spread = proxy.spread(name, 2_400)

    assert all(190 <= spread[it.port] <= 410 for it in servers), spread
    assert proxy.reloads == reloads


def test_a_kept_connection_follows_a_pause_and_a_drain(proxy):
    name, first, second = proxy.service(200, 200)
    proxy.register(name, first.port, tags="blue")
    disco, reloads = proxy.disco, proxy.reloads
    steps = [
        (lambda: disco.pause_traffic(name, tag="blue"), {second}),
        (lambda: disco.resume_traffic(name, tag="blue"), {first, second}),
        (lambda: disco.drain(f"{name}/i{second.port}"), {first}),
    ]
    with proxy.caller() as caller:
        for change, servers in steps:
            change()
            proxy.wait_for(name, ports := {it.port for it in servers})

            assert {caller.call(name, method="POST").port for _ in range(60)} == ports
    assert proxy.reloads == reloads


def test_a_refused_post_goes_elsewhere(proxy):
    name, alive, other, dead = proxy.service(200, 200, 200, weights=(1, 1, 3))  # never ejected
    dead.close()

    spread = proxy.spread(name, 40, method="POST", body=b"x")

    assert spread.keys() == {alive.port, other.port}
    assert len(alive.calls) + len(other.calls) == 40


def test_a_post_goes_elsewhere_if_its_connection_hangs(proxy):
    name, alive = proxy.service(200)
    with socket.socket() as full, ExitStack() as held:
        full.bind(("127.0.0.1", port := free_port()))
        full.listen(0)
        for _ in range(3):  # beyond its backlog, the kernel drops each SYN
            held.enter_context(filler := socket.socket()).setblocking(False)
            filler.connect_ex(("127.0.0.1", port))
        proxy.register(name, port)
        proxy.wait_for(name, [alive.port, port])
        with ThreadPoolExecutor(8) as threads:
            answers = list(threads.map(lambda _: proxy.call(name, method="POST"), range(40)))

    assert ({it.port for it in answers}, len(alive.calls)) == ({alive.port}, 40)
    assert any(it.split(",")[16] != "0" for it in statistics(proxy, name))  # redispatches


def statistics(proxy, name):
    return [it for it in proxy.ask("show stat").splitlines() if it.startswith(f"to:{name},")]


def test_a_call_waits_for_an_only_instance_that_restarts(proxy):
    name, server = proxy.service(200)
    server.close()
    with proxy.caller() as caller:
        caller.begin(name, method="POST")
        wait_until(lambda: any(it.split(",")[15] != "0" for it in statistics(proxy, name)))  # retry
        proxy.server(port=server.port)

        assert caller.answer().port == server.port


@pytest.fixture(scope="module")
def breaking(proxy):
    """Nearly all calls first go to an instance that breaks, and is never ejected."""
    return proxy.service("break", 200, weights=(9, 1))


@pytest.mark.parametrize("method", ["GET", "HEAD", "OPTIONS", "PUT", "DELETE"])
def test_an_idempotent_call_is_repeated_after_a_break(proxy, breaking, method):
    name, broken, sound = breaking
    body = b"x" * 14_000 if method == "PUT" else None

    assert proxy.spread(name, 10, method=method, body=body) == {sound.port: 10}
    assert (method, "/") in broken.calls


@pytest.mark.parametrize(("method", "size"), [("POST", 1), ("PATCH", 1), ("PUT", 100_000)])
def test_another_call_is_not(proxy, breaking, method, size):
    name, broken, sound = breaking
    answers = [proxy.call(name, f"/{method}{it}", method, b"x" * size) for it in range(10)]
    calls = [path for _, path in broken.calls + sound.calls if path.startswith(f"/{method}")]

    assert sorted(calls) == [f"/{method}{it}" for it in range(10)]
    assert any(it.status == 502 and f"instance of {name} has closed" in it.text for it in answers)


@pytest.mark.parametrize("status", [500, 503])
def test_three_errors_eject_an_instance(proxy, status):
    name, sick, *_ = proxy.service(status, 200, 200)

    assert proxy.spread(name, 100)[sick.port] == 3


def test_an_instance_that_answers_404_stays(proxy):
    name, strict, *_ = proxy.service(404, 200, 200)

    assert proxy.spread(name, 100)[strict.port] > 10


@pytest.mark.release_only
def test_a_sick_instance_fails_few_calls_and_returns_when_it_is_well(proxy):
    name, sick, *_ = proxy.service(500, 200, 200)
    statuses, began = Counter(), time.monotonic()
    with proxy.caller() as caller:
        for number in range(1_200):  # 40 a second
            time.sleep(max(0, began + number / 40 - time.monotonic()))
            statuses[caller.call(name, method="POST").status] += 1
    sick.mode = 200

    assert 6 <= statuses[500] <= 1_200 * 0.02
    wait_until(lambda: proxy.call(name).port == sick.port)


def test_errors_do_not_move_all_calls_to_a_few_instances(proxy):
    """Neither to a canary, nor to a minority."""
    name, main, _ = proxy.service(500, 200, weights=(19, 1))
    assert proxy.spread(name, 100)[main.port] > 80

    name, *servers = proxy.service(500, 500, 200)
    assert proxy.spread(name, 150)[servers[2].port] < 90


def test_a_hung_instance_holds_only_a_few_calls(proxy):
    name, hung, *sound = proxy.service("hang", 200, 200)
    with ExitStack() as callers:
        for number in range(1, 61):
            caller, held = callers.enter_context(proxy.caller()), len(hung.calls)
            caller.begin(name)
            wait_until(lambda n=number: sum(len(it.calls) for it in (hung, *sound)) == n)
            if len(hung.calls) == held:
                assert caller.answer().status == 200

    assert 1 <= len(hung.calls) <= 3


def test_a_service_with_too_many_open_calls_stops_no_other(proxy, echo):
    name, hung = proxy.service("hang")
    with ExitStack() as callers:
        for _ in range(OPEN_CALLS_MAX):
            callers.enter_context(proxy.caller()).begin(name)
        wait_until(lambda: len(hung.calls) == OPEN_CALLS_MAX)

        answer = proxy.call(name)

        assert (answer.status, f"too many open calls of {name}" in answer.text) == (503, True)
        assert proxy.call("echo").port == echo.port
    hung.mode = 200
    hung.released.set()
    wait_until(lambda: proxy.call(name).status == 200)


def test_the_proxy_reports_no_lookups(proxy, echo):
    assert proxy.call("echo").port == echo.port
    assert "echo" not in str(proxy.disco.lookups())
