"""Bad input on the WAN of real gateways: their memory stays bounded, and their work goes on."""

import contextlib
import itertools
import random
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest
import zmq

from discoagent import endpoints
from discoagent.core.entry import Kind
from discoagent.datacenters.codec import encode_ask
from discoagent.datacenters.limits import WANTS_MAX
from discoagent.datacenters.messages import Ask, ViewKey, Want
from discoagent.model.cluster_key import parse_keys
from tests.agent.sites import Sites
from tests.mesh.gateways import OTHER_KEY, asker, has_ended, mock_gateway
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

MIB = bytes(2**20)
PEAK_KB_MAX = 200 * 1024  # an idle gateway has 35 MB
ELSEWHERE = "127.0.0.9"

_ids = itertools.count()


@pytest.fixture(scope="module")
def sites():
    with Sites("east", "west", agents=()) as sites:
        yield sites


@pytest.fixture
def key(sites):
    return parse_keys(sites.key_file("west").read_text(), "")[0]


@pytest.fixture
def port(sites):
    return sites.settings["west", "g1"]["gateway"]["listen"]


def withstands(sites, name, abuse):
    """Run `abuse` against a gateway, while it answers and east follows the changes of west."""
    gateway, service = sites[name]["g1"], f"web-{next(_ids)}"
    with (
        sites["east"]["g1"].raw() as east,
        sites["west"]["g1"].raw() as west,
        ThreadPoolExecutor(1) as thread,
    ):
        events = east.watch(service, dc="west")
        assert events.present() == []
        abusing, done = thread.submit(abuse), False
        while not done:
            done, made = abusing.done(), west.register(service, id=f"i{next(_ids)}")
            assert [it.id for it in west.list(service)] == [made.id]
            added = next(events)
            west.ask("deregister", id=f"{service}/{made.id}")
            assert (added.kind, next(events).cause) == ("added", "deregistered")
        abusing.result()
    assert gateway.peak_kb < PEAK_KB_MAX


def until_cut_off(dealer, *parts):
    with contextlib.suppress(zmq.Again):  # it has ended already
        dealer.send_multipart(parts, zmq.NOBLOCK, copy=False)
    assert has_ended(dealer, DEADLINE)


def test_a_wrong_key(sites, port):
    def abuse():
        for _ in range(200):
            with asker(port, OTHER_KEY, ELSEWHERE) as dealer:
                until_cut_off(dealer, MIB)

    withstands(sites, "west", abuse)
    status = sites["west"]["g1"].status
    wait_until(lambda: status()["counters"].get("remote.wan-router.handshake", 0) >= 200)


def test_garbage_on_many_connections(sites, port):
    """Each announces a handshake of the largest size, and sends all but its end.

    libzmq accepts by itself, and the agent ends the surplus in its next turn. So the sender lets it
    have turns, however busy the machine is.
    """
    greeting = (b"\xff" + bytes(8) + b"\x7f\3\1CURVE").ljust(64, b"\0")
    garbage = greeting + b"\6" + len(MIB).to_bytes(8, "big") + MIB[1:]
    gateway = sites["west"]["g1"]
    files = gateway.files

    def abuse():
        with contextlib.ExitStack() as stack:
            for number in range(600):
                if number % 20 == 0:
                    wait_until(lambda: gateway.files < files + 100)
                end = socket.create_connection(endpoints.parse(port), DEADLINE, (ELSEWHERE, 0))
                with contextlib.suppress(ConnectionError):
                    stack.enter_context(end).sendall(garbage)
            wait_until(lambda: gateway.files < files + 100)

    withstands(sites, "west", abuse)


def test_garbage_with_the_key(sites, port, key):
    garbage = zmq.Frame(bytes(10_000), copy=True)

    def abuse():
        with asker(port, key, ELSEWHERE, SNDHWM=0) as dealer:
            with contextlib.suppress(zmq.Again):
                for _ in range(50_000):
                    dealer.send(garbage, zmq.NOBLOCK, copy=False)
            assert has_ended(dealer, DEADLINE)

    withstands(sites, "west", abuse)
    assert sites["west"]["g1"].logged(f"refused {ELSEWHERE}: an invalid message")


@pytest.mark.parametrize(("wants", "asks"), [(1, 1_000), (WANTS_MAX, 50)])
def test_asks_for_random_views(sites, port, key, wants, asks):
    """Each is asked as soon as the one before is answered, so none is dropped as a flood."""
    names = random.Random(wants)

    def abuse():
        with asker(port, key, "127.0.0.10") as dealer:
            for number in range(1, asks):
                views = [
                    ViewKey("west", Kind.SERVICE, names.randbytes(8).hex()) for _ in range(wants)
                ]
                dealer.send(encode_ask(Ask(number, tuple(map(Want, views)), prompt=True)))
                assert dealer.poll(DEADLINE * 1000)
                dealer.recv()

    withstands(sites, "west", abuse)


@pytest.mark.parametrize("parts", [[MIB * 2], [MIB] * 500], ids=["frame", "parts"])
def test_an_oversized_ask(sites, port, key, parts):
    def abuse():
        with asker(port, key, f"127.0.1.{len(parts) % 100 + 1}", SNDHWM=0) as dealer:
            until_cut_off(dealer, *parts)

    withstands(sites, "west", abuse)


@pytest.mark.parametrize(
    "parts", [[MIB * 2], [MIB] * 500, [b"\xdd\xff\xff\xff\xff"]], ids=["frame", "parts", "array"]
)
def test_a_bad_answer(sites, key, parts):
    (west, *_) = sites.settings["east", "g1"]["gateway"]["remote"]

    def abuse():
        with mock_gateway(key, SNDHWM=0, RCVTIMEO=int(DEADLINE * 1000)) as (router, address):
            north = {"name": "north", "addresses": [address]}
            sites.configure("east", "g1", "gateway", remote=[west, north])
            first, _ = router.recv_multipart()
            router.send_multipart([first, *parts], copy=False)
            while router.recv_multipart()[0] == first:  # until the gateway has connected again
                pass

    withstands(sites, "east", abuse)
    with sites["east"]["g1"].raw() as east:
        assert east.refusal("list", dc="north").kind == "dc-unreachable"
