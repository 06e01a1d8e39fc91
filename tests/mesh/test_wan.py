"""The links between gateways: addresses, keys, cuts, and the reasons for failures."""

import asyncio
import logging
import socket
import threading
import time

import pytest

from discoagent.core.limits import WAN_FRAME_BYTES_MAX
from discoagent.endpoints import Endpoint
from discoagent.errors import Conflict, DiscoError
from discoagent.mesh.wan_faults import remedy_for
from discoagent.system import resolver
from tests.machines.probes import needs_ipv6
from tests.mesh.gateways import KEY, OTHER_KEY, Gateway, Relay
from tests.mesh.peers import Peer, no_descriptor_left, peers
from tests.ports import free_port
from tests.waiting import until

pytestmark = pytest.mark.thorough


def warnings(caplog):
    return [it.getMessage() for it in caplog.records if it.levelno >= logging.WARNING]


@pytest.mark.parametrize("host", ["127.0.0.1", "localhost", pytest.param("::1", marks=needs_ipv6)])
async def test_a_question_and_its_answer_of_the_largest_size(host):
    with Gateway() as east, Gateway(host=host) as west:
        address = str(Endpoint(host, west.bound.port))
        east.read(address)
        assert east.error("west", address) == ""
        await east.echo(address, bytes(WAN_FRAME_BYTES_MAX))

        assert (east.linked, east.error("west", address)) == ([("west", address)], "")


async def test_frames_that_cannot_be_sent_are_counted():
    with Gateway() as east:
        east.read(east.address)
        east.ask("west", east.address, b"early")
        east.ask("north", east.address, b"unknown")
        east.ask("west", east.address, bytes(WAN_FRAME_BYTES_MAX + 1))
        east.tell(b"nobody", bytes(WAN_FRAME_BYTES_MAX + 1))
        east.tell(b"nobody", b"late")
        await east.echo(east.address)

        assert east.asked == [b"hello"]
        assert east.counters == {
            ("wan-dealer", "no-link"): 2,
            ("wan-dealer", "oversize"): 1,
            ("wan-router", "oversize"): 1,
            ("wan-router", "unreachable"): 1,
        }


async def test_a_port_in_use():
    with Gateway() as first, pytest.raises(Conflict, match=r"gateway\.listen: .* already in use"):
        Gateway(port=first.bound.port)


async def test_a_gateway_that_cannot_start_a_thread_leaves_nothing(monkeypatch):
    def start(_):
        raise RuntimeError("can't start new thread")

    port = free_port()
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", start)
        with pytest.raises(DiscoError, match=r"gateway\.listen: .* can't start new thread"):
            Gateway(port=port)
    with Gateway(port=port) as gateway:
        gateway.read(gateway.address)
        await gateway.echo(gateway.address)


async def test_links_are_added_and_removed():
    with Gateway() as east, Gateway() as one, Gateway() as two, Gateway() as three:
        east.read(one.address, two.address)
        await until(lambda: len(east.linked) == 2)
        east.read(two.address, three.address)
        await east.echo(three.address)
        await until(lambda: one.port.connections == 0)

        assert len(east.linked) == 3


async def test_each_failure_has_its_reason_and_is_logged_once(caplog):
    with (
        Gateway() as east,
        Gateway(OTHER_KEY) as stranger,
        peers(Peer("a")) as (agent,),
        socket.create_server(("127.0.0.1", 0)) as mute,
        socket.socket() as closed,
    ):
        closed.bind(("127.0.0.1", 0))
        async with Relay(closed.getsockname()) as proxy:
            reasons = {
                stranger.address: f"another WAN key: it accepts none of ours ({KEY.fingerprint})",
                str(Endpoint(*closed.getsockname())): "refuses the connection",
                str(Endpoint(*mute.getsockname())): "does not answer",
                agent.endpoint: "is not the port of a gateway",
                proxy.address: "closes the connection",
            }
            east.read(*reasons)
            await until(lambda: all(it in east.error("west", at) for at, it in reasons.items()))
            attempts = proxy.accepted
            await until(lambda: proxy.accepted > attempts + 2)

            await until(lambda: "its WAN key is not ours" in caplog.text)

            errors = [east.error("west", at) for at in reasons]
            *of_links, of_port = sorted(warnings(caplog))
            assert of_links == sorted(f"datacenter west: {it}; {remedy_for(it)}" for it in errors)
            assert of_port.startswith("gateway: refused 127.0.0.1: its WAN key is not ours")
            assert ["WAN key" in remedy_for(it) for it in errors] == [True] + [False] * 4
            assert stranger.asked == []


async def test_a_name_is_looked_up_until_it_leads_to_a_gateway(monkeypatch):
    """A resolver that hangs delays no other link, and a dead address not the name's others."""
    hosts, released = [], threading.Event()

    def addresses(endpoint):
        if endpoint.host == "hangs.test":
            released.wait()
        if endpoint.host == "hangs.test" or not hosts:
            raise OSError("no such name")
        return [Endpoint(host, endpoint.port) for host in hosts]

    monkeypatch.setattr(resolver, "addresses", addresses)
    monkeypatch.setattr("discoagent.mesh.wan_link.LOOKUP_INTERVAL", 0.01)
    with Gateway() as east, Gateway() as west:
        address = f"west.test:{west.bound.port}"
        east.read("hangs.test:1", address)
        unknown = "is an unknown name: cannot look up 'west.test': no such name"
        await until(lambda: unknown in east.error("west", address))
        hosts[:] = ["127.0.0.2"]
        await until(lambda: "refuses" in east.error("west", address))
        hosts[:] = ["127.0.0.3", "127.0.0.1"]
        await east.echo(address)

        hosts.clear()  # the former addresses stay while the DNS server is away
        west.close()
        with Gateway(port=west.bound.port):
            await east.echo(address, b"again")
        released.set()


@pytest.mark.parametrize("delay", [0.0, 0.15])
async def test_a_silent_cut(delay):
    """The old connection and the attempts during the cut never answer, as behind NAT."""
    with Gateway() as east, Gateway() as west:
        async with Relay(west.bound, delay) as relay:
            east.read(relay.address)
            await east.echo(relay.address)
            relay.cut, attempts = True, relay.accepted
            asking = asyncio.ensure_future(east.echo(relay.address, b"again"))
            await until(lambda: relay.accepted > attempts + 1)
            assert east.error("west", relay.address) == f"{relay.address} does not answer"
            relay.cut = False
            await asking

            assert east.counters["wan-dealer", "silent"] == 1


async def test_handshakes_without_answers_name_the_mtu(monkeypatch, caplog):
    monkeypatch.setattr("discoagent.mesh.wan_link.SILENCE_SECONDS", 0.2)
    monkeypatch.setattr("discoagent.mesh.wan_link.PAUSE_MAX", 0.0)
    caplog.set_level(logging.INFO, "discoagent")
    with Gateway() as east, Gateway() as west:
        west.tell = lambda *_: None
        east.read(west.address)
        asking = asyncio.ensure_future(east.echo(west.address))
        await until(lambda: len(east.linked) > 4)
        assert "MTU" in remedy_for(east.error("west", west.address))
        assert ["MTU" in it for it in warnings(caplog)] == [False, True]

        del west.tell
        await asking

        assert east.error("west", west.address) == ""
        assert caplog.messages[2:] == [f"datacenter west: {west.address} answers"]


async def test_an_own_pause_is_no_silence_of_the_peer(monkeypatch):
    monkeypatch.setattr("discoagent.mesh.wan_link.SILENCE_SECONDS", 0.5)
    with Gateway() as east, Gateway() as west:
        east.read(west.address)
        await until(lambda: east.linked)

        def answer_and_pause(frame):
            asyncio.get_running_loop().call_soon(lambda: (time.sleep(1), east._look()))
            east._timer.cancel()
            return frame

        west.answer = answer_and_pause
        await east.echo(west.address)

        assert len(east.linked) == 1


async def test_the_key_is_rotated_on_one_gateway_after_another(caplog):
    with Gateway() as east, Gateway() as west:
        pairs = [(east, west), (west, east)]
        for own, other in pairs:
            own.read(other.address)
        await until(lambda: east.linked and west.linked)
        for keys in [(KEY, OTHER_KEY), (OTHER_KEY, KEY), (OTHER_KEY,)]:
            for own, other in pairs:
                own.read(other.address, keys=keys)
                await east.echo(west.address)
                await west.echo(east.address)

        assert warnings(caplog) == []
        assert len(east.linked) == len(west.linked) == 2


@pytest.mark.parametrize("side", ["listener", "link"])
async def test_a_removed_key_ends_its_connections(side):
    with Gateway() as east, Gateway() as west:
        east.read(west.address)
        await east.echo(west.address)
        if side == "listener":
            west.read(keys=(OTHER_KEY,))
        else:
            east.read(west.address, keys=(OTHER_KEY,))
        await until(lambda: "another WAN key" in east.error("west", west.address))

        east.read(west.address, keys=(KEY, OTHER_KEY))
        await east.echo(west.address)
        assert not east.error("west", west.address)


async def test_a_link_outlasts_a_lack_of_descriptors():
    with Gateway() as east, Gateway() as west:
        east.read(west.address)
        await east.echo(west.address)
        east.read()
        with no_descriptor_left():
            east.read(west.address)
            await until(lambda: "Too many open files" in east.error("west", west.address))
        await east.echo(west.address)
