"""How the proxy follows the catalog, across reloads and the absence of each of its parts."""

import http.client
import re
import shutil
import signal
import socket
import threading
import time
from collections import Counter
from contextlib import ExitStack, contextmanager

import pytest

from discoagent.cli.commands.proxy.configuration import has_ipv6
from tests.doors.proxy.world import RELOADED, world
from tests.ports import free_port
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.doors

BRIEFLY = {"feed.EMPTY_SECONDS": 0.2, "supervision.TROUBLE_SECONDS": 0.2}


@contextmanager
def calling(proxy, service, address="127.0.0.1"):
    """Send POSTs on kept and on new connections during the block; yield their outcomes."""
    outcomes, ended = Counter(), threading.Event()

    def call(calls_per_connection):
        while not ended.is_set():
            try:
                with proxy.caller(address) as caller:
                    for _ in range(calls_per_connection):
                        outcomes[caller.call(service, method="POST").status] += 1
                        if ended.wait(0.005) or caller.sock is None:  # by `Connection: close`
                            break
            except (OSError, http.client.HTTPException) as error:
                outcomes[repr(error)] += 1

    threads = [threading.Thread(target=call, args=(it,)) for it in (1, 1_000_000)]
    for thread in threads:
        thread.start()
    try:
        yield outcomes
    finally:
        ended.set()
        for thread in threads:
            thread.join()


@contextmanager
def stream(proxy, service, server):
    """Open a stream; yield a function that tells whether it still carries events."""
    with proxy.caller() as caller:
        caller.begin(service, "/stream")
        response = caller.getresponse()

        def is_open():
            server.events.put(b"event\n")
            try:
                return response.readline() == b"event\n"
            except OSError, http.client.HTTPException:
                return False

        yield is_open


def test_a_new_service_takes_one_reload_which_fails_no_call():
    with world() as proxy:
        name, server = proxy.service(200)
        before = proxy.reloads
        with (
            stream(proxy, name, server) as is_open,
            calling(proxy, name, "::1" if has_ipv6() else "127.0.0.1") as outcomes,
        ):
            for _ in range(3):
                new, other = proxy.service(200)
                assert proxy.call(new).port == other.port
            assert is_open()

        assert outcomes.keys() == {200}
        assert proxy.reloads == before + 3
        proxy.feeder.line(f"{RELOADED}, because {new} is a new service")


def delays(proxy):
    """Return how often the newest process has delayed a call."""
    rows = (it.split(",") for it in proxy.ask("show stat").splitlines())
    return next(int(it[7]) for it in rows if it[:2] == ["delay", "FRONTEND"])


def test_an_instance_gets_no_connection_without_a_call():
    """haproxy checks its first server at the start. That would fail at a closed port."""
    with world() as proxy:
        for port in (ports := [free_port(), free_port()]):
            proxy.register("closed", port)
        proxy.wait_for("closed", ports)
        proxy.reload()

        results = wait_until(lambda: set(re.findall(r",(L4\w+),", proxy.ask("show stat"))))

        assert results == {"L4OK"}


def test_a_connection_that_was_idle_during_a_reload_follows_later_changes():
    with world() as proxy, ExitStack() as held:
        name, former = proxy.service(200)
        first, second, third = (held.enter_context(proxy.caller()) for _ in range(3))
        assert {it.call(name).port for it in (first, second, third)} == {former.port}
        new, breaking = proxy.service("break")
        proxy.register(name, (successor := proxy.server()).port, id=f"i{former.port}")
        proxy.wait_for(name, [successor.port])

        assert first.call(name, method="POST").port == successor.port
        assert second.call(None, f"/{name}/redirect?/x").location == f"/{name}/x"
        assert (third.call(new, method="POST").status, len(breaking.calls)) == (502, 1)
        assert (first.sock, second.sock) == (None, None)  # so the old process can end
        assert delays(proxy) == 0


def test_a_reload_forgets_errors():
    with world() as proxy:
        name, sick, *_ = proxy.service(500, 200, 200)
        assert proxy.spread(name, 100)[sick.port] == 3
        proxy.service(200)

        assert proxy.spread(name, 100)[sick.port] == 3


def test_a_call_directly_after_the_first_registration_succeeds():
    """Each attempt waits for 0.5 s; a slow machine gets more of them."""
    with world(constants=BRIEFLY, replacements={"delayed) ge 4": "delayed) ge 60"}) as proxy:
        server = proxy.server()
        for path in ("/new/x", "/new/again"):
            proxy.register("new", server.port)

            answer = proxy.call(None, path, "POST", b"x")

            assert (answer.port, "x-discoagent-delayed" in answer.text) == (server.port, False)
            proxy.disco.deregister(f"new/i{server.port}")
            proxy.wait_for("new", [])
        assert server.calls == [("POST", "/x"), ("POST", "/again")]


def test_only_the_first_calls_of_an_absent_service_wait():
    with world() as proxy:
        began = time.monotonic()
        assert (proxy.call("absent").status, delays(proxy)) == (503, 4)
        assert time.monotonic() - began > 1.9

        assert (proxy.spread("absent", 20), delays(proxy)) == ({None: 20}, 4)


@pytest.mark.parametrize(
    ("setting", "shortened", "reloads"),
    [("hard-stop-after 1h", "hard-stop-after 1s", 1), ("max-reloads 20", "max-reloads 2", 3)],
)
def test_an_old_process_ends_with_its_streams(setting, shortened, reloads):
    with world(replacements={setting: shortened}) as proxy:
        name, server = proxy.service(200)
        with stream(proxy, name, server) as is_open:
            for _ in range(reloads):
                assert is_open()
                proxy.reload()

            wait_until(lambda: not is_open())
            wait_until(lambda: len(proxy.workers()) == 1)


@pytest.mark.parametrize("how", ["deregistered", "paused"])
def test_the_last_instance_stays_for_a_while(how):
    with world(constants={"feed.EMPTY_SECONDS": 4 * DEADLINE}) as proxy:
        (name, last), (other, leaving, staying) = proxy.service(200), proxy.service(200, 200)
        if how == "paused":
            proxy.disco.pause_traffic(name, force=True)
        else:
            proxy.disco.deregister(f"{name}/i{last.port}")
        proxy.disco.deregister(f"{other}/i{leaving.port}")
        proxy.wait_for(other, [staying.port])

        assert proxy.call(name).port == last.port
        proxy.register(name, (successor := proxy.server()).port)
        if how == "deregistered":
            proxy.wait_for(name, [successor.port])


def test_a_service_empties_and_returns_without_a_reload():
    with world(constants=BRIEFLY) as proxy:
        name, server = proxy.service(200)
        before = proxy.reloads
        proxy.disco.pause_traffic(name, force=True)
        proxy.wait_for(name, [])

        answer = proxy.call(name)
        assert (answer.status, f"no reachable instance of {name}" in answer.text) == (503, True)

        proxy.disco.resume_traffic(name)
        proxy.wait_for(name, [server.port])
        assert (proxy.call(name).port, proxy.reloads) == (server.port, before)


def test_a_reload_drops_many_former_servers():
    with world(constants={"haproxy.DISABLED_MAX": 6}) as proxy:
        name, server = proxy.service(200)
        before = proxy.reloads
        for _ in range(4):  # the first leaves the main server, and each other one two servers
            assert proxy.reloads == before
            proxy.register(name, port := free_port(), id="moving")
            proxy.wait_for(name, [server.port, port])

        proxy.feeder.line(f"{RELOADED}, because it has over 6 former servers")
        wait_until(lambda: proxy.ask("show servers state").count(name) == 4)
        wait_until(lambda: proxy.reloads == before + 1)


def test_a_restart_of_the_feeder_reloads_only_for_new_settings():
    with world() as proxy:
        name, server = proxy.service(200)
        before = proxy.reloads
        with stream(proxy, name, server) as is_open, calling(proxy, name) as outcomes:
            proxy.feeder.kill()
            proxy.register(name, (second := proxy.server()).port)
            assert proxy.ports(name) == {server.port}
            proxy.start_feeder()
            proxy.wait_for(name, [server.port, second.port])
            assert proxy.reloads == before

            proxy.feeder.kill()
            proxy.replacements = {"no reachable instance": "nobody"}
            proxy.start_feeder().line(f"{RELOADED}, because its settings have changed")
            wait_until(lambda: "nobody" in proxy.call("unknown").text)
            assert is_open()

        assert (outcomes.keys(), proxy.reloads) == ({200}, before + 1)


def test_a_worker_that_has_loaded_an_older_file_is_corrected():
    """A restart or a reload can read the file just before the feeder replaces it."""
    with world() as proxy:
        name, first = proxy.service(200)
        older = proxy.file.read_text()
        proxy.register(name, (second := proxy.server()).port)
        proxy.wait_for(name, [first.port, second.port])
        newer = proxy.file.read_text()
        proxy.feeder.signal(signal.SIGSTOP)
        proxy.kill_haproxy()
        proxy.file.write_text(older)
        proxy.start_haproxy()
        proxy.file.write_text(newer)
        proxy.feeder.signal(signal.SIGCONT)

        proxy.wait_for(name, [first.port, second.port])


def test_the_list_stays_while_the_agent_is_away():
    """Also over restarts of both programs. The feeder says what it waits for."""
    with world(constants=BRIEFLY) as proxy:
        name, server = proxy.service(200)
        proxy.cluster["a"].kill()
        proxy.feeder.kill()
        proxy.kill_haproxy()
        proxy.start_feeder().line("waiting for the agent")
        proxy.start_haproxy()
        assert proxy.call(name).port == server.port

        proxy.cluster.start("a")
        proxy.register(name, (second := proxy.server()).port)
        proxy.wait_for(name, [server.port, second.port])


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_the_agent_is_away_for_ten_minutes():
    with world() as proxy:
        name, server = proxy.service(200)
        proxy.cluster["a"].kill()
        statuses = Counter()
        for _ in range(600):
            statuses[proxy.call(name).status] += 1
            time.sleep(1)
        proxy.cluster.start("a")
        proxy.register(name, (second := proxy.server()).port)

        proxy.wait_for(name, [server.port, second.port])
        assert statuses == {200: 600}


def test_the_list_stays_beside_an_agent_that_is_alone():
    settings = {"timing.restart_grace": "0s"}
    with world("b", settings=settings, constants=BRIEFLY) as proxy:
        cluster, server = proxy.cluster, proxy.server()
        proxy.register("far", server.port, disco=proxy.client("b"))
        proxy.wait_for("far", [server.port])
        cluster["a"].stop()
        cluster["b"].kill()
        cluster.start("a")
        proxy.feeder.line("keeps the last known instances: the agent is alone")
        assert proxy.call("far").port == server.port

        proxy.feeder.kill()
        said = proxy.start_feeder().line("stays as it is: the agent is alone").string
        assert (proxy.call("far").port, "--allow-empty" in said) == (server.port, False)

        shutil.rmtree(cluster["b"].state)
        cluster.start("b")
        proxy.wait_for("far", [])


@pytest.mark.release_only
def test_the_list_stays_while_the_agent_is_isolated():
    with world("b", "c", "d", "e", settings={"timing.isolation_grace": "10m"}) as proxy:
        (name, own), far = proxy.service(200), proxy.server()
        proxy.register(name, far.port, disco=proxy.client("b"))
        proxy.wait_for(name, [own.port, far.port])
        for node in "bcde":
            proxy.cluster[node].signal(signal.SIGSTOP)
        wait_until(lambda: proxy.disco.status()["isolated"])
        proxy.disco.deregister(f"{name}/i{own.port}")
        proxy.feeder.line("stays as it is: the agent is isolated")
        assert proxy.spread(name, 60).keys() == {own.port, far.port}

        for node in "bcde":
            proxy.cluster[node].signal(signal.SIGCONT)
        proxy.wait_for(name, [far.port])


def test_a_file_that_haproxy_refuses_stops_no_other_change():
    constants = BRIEFLY | {"haproxy.RELOAD_SECONDS": 1.0, "supervision.RELOAD_SECONDS": 1.0}
    with world(constants=constants) as proxy:
        name, server = proxy.service(200)
        proxy.feeder.kill()
        proxy.replacements = {"nbthread 2": "unknown-keyword"}
        proxy.start_feeder().line("haproxy has not loaded its file")
        proxy.register(name, (second := proxy.server()).port)

        wait_until(lambda: proxy.call(name).port == second.port)
        assert proxy.ports(name) == {server.port, second.port}


def test_the_feeder_names_why_haproxy_does_not_run():
    with world(constants=BRIEFLY) as proxy:
        proxy.kill_haproxy()
        with ExitStack() as held:
            held.enter_context(wait_until(lambda: listener(proxy.port)))
            proxy.feeder.line(f"does not run; another program listens on 127.0.0.1:{proxy.port}")
        proxy.start_haproxy()

        proxy.feeder.line("haproxy is up to date again")


def listener(port, address="127.0.0.1"):
    try:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        return socket.create_server((address, port), family=family, reuse_port=True)
    except OSError:
        return None


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
def test_a_taken_port_ends_the_start(address):
    with world(started=False) as proxy:
        if not (rival := listener(proxy.port, address)):
            pytest.skip(f"missing: the address {address}")
        with rival:
            assert proxy.start_feeder().code() == 6

        assert (
            f"another program listens on {'[' * (':' in address)}{address}" in proxy.feeder.lines[0]
        )
        assert not proxy.file.exists()
