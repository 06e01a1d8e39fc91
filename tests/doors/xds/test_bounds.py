"""The limits of the xDS door: each is named in a refusal, and what was taken is given back."""

import random
import socket
from contextlib import ExitStack, suppress

import pytest
from h2.settings import SettingCodes

from discoagent import endpoints
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS
from tests.doors.findings import warnings_of
from tests.doors.xds.ads import EndedError, framed, request
from tests.doors.xds.door import XdsDoor, catch_up
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

MANY = [f"name-{it}" for it in range(1_500)]
PART = framed(request(LISTENERS, "a", version="v" * 700_000))


def is_served(door, *names, **fields):
    with door.client() as ads, suppress(EndedError):
        return ads.ask(LISTENERS, *names, **fields)
    return None


def connect(door):
    return socket.create_connection(endpoints.parse(door.address, port_max=65_535), DEADLINE)


def read_to_end(connection):
    with suppress(ConnectionError):
        while connection.recv(1 << 16):
            pass


def close_window(ads):
    ads.http2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 0})


@pytest.mark.parametrize(
    ("patches", "limit"),
    [
        ({".program.CLIENTS_MAX": 1}, "1 connections"),
        ({"limits.STREAMS_MAX": 1}, "1 streams"),
        ({"limits.ALL_NAMES_BYTES_MAX": 1 << 20}, "1 MiB for the names of all streams"),
    ],
)
def test_a_client_beyond_a_sum_is_told_the_limit(agent, patches, limit):
    with XdsDoor(agent.socket, patches=patches) as door:
        with door.client() as first:
            first.ask(CLUSTERS, *MANY)
            with door.client() as second:
                second.subscribe(CLUSTERS, *MANY)
                assert second.ending() == (8, f"the door is at its limit of {limit}")
            door.line(limit)
            first.ask(CLUSTERS, *(it.upper() for it in MANY))
        wait_until(lambda: is_served(door, *MANY))


def test_the_streams_of_one_connection(agent):
    patches = {"limits.CONNECTION_STREAMS_MAX": 150}
    with XdsDoor(agent.socket, patches=patches) as door, door.client() as ads:
        for _ in range(150):
            ads.ask(LISTENERS, "web")
            ads.open()
        assert "150 streams on one connection" in ads.ending()[1]
        ads.http2.reset_stream(1)
        ads.open()
        assert list(ads.ask(LISTENERS, "web").resources) == ["web"]


def test_unfinished_requests(agent):
    with XdsDoor(agent.socket, patches={"limits.UNFINISHED_BYTES_MAX": 1 << 20}) as door:
        with door.client() as ads:
            ads.write(PART[:-1])
            ads.open()
            ads.write(PART)
            assert "1 MiB for unfinished requests" in ads.ending()[1]
        for _ in range(2):
            wait_until(lambda: is_served(door, "a", version="v" * 700_000))


def test_clients_that_do_not_read_are_closed_only_when_memory_is_short(agent, disco):
    patches = {"limits.UNSENT_BYTES_MAX": 600_000, "limits.UNREAD_SECONDS": 0}
    with XdsDoor(agent.socket, patches=patches) as door, door.client() as first:
        close_window(first)
        for nonce in range(20):  # even blind acknowledgements get it no queue
            first.subscribe(LISTENERS, *MANY, f"further-{nonce}", nonce=str(nonce))
        catch_up(door, disco)
        assert not [it for it in door.lines if "does not read" in it]

        with door.client() as second:
            close_window(second)
            second.subscribe(LISTENERS, *MANY)
            wait_until(lambda: is_served(door, "a") and any("not read" in it for it in door.lines))
            read_to_end(first.socket)


def test_a_client_that_reads_late_gets_all(ads, door, disco):
    """The response is larger than the buffers of the sockets."""
    names = [f"{it:0>200}" for it in range(20_000)]
    ads.http2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 1 << 30})
    ads.http2.increment_flow_control_window(1 << 30)
    ads.subscribe(LISTENERS, *names)
    catch_up(door, disco)
    assert list(ads.receive(ack=False).resources) == names


def test_many_lists_come_in_parts_and_need_no_cache(agent, disco):
    names = [f"part-{it}" for it in range(1, 30)]
    for port, name in enumerate(names, 1):
        disco.register(name, port=port, address="10.0.0.1")
    patches = {"session.RESPONSE_BYTES": 500, "limits.CACHED_BYTES_MAX": 0}
    with XdsDoor(agent.socket, patches=patches) as door, door.client() as ads:
        ads.subscribe(ENDPOINTS, *names)
        found = {}
        while len(found) < len(names):
            response = ads.receive()
            assert len(response.data) < 1_000
            found |= {it: response.endpoints(it) for it in response.resources}
    assert found == {name: {f"10.0.0.1:{port}": 1} for port, name in enumerate(names, 1)}


def test_a_connection_stays_only_while_it_has_a_stream(agent):
    with XdsDoor(agent.socket, patches={"limits.IDLE_SECONDS": 1}) as door, door.client() as ads:
        ads.ask(LISTENERS, "web")
        with connect(door) as silent:
            read_to_end(silent)
        ads.assert_nothing_is_due()
        ads.http2.reset_stream(ads.stream)
        ads.flush()
        read_to_end(ads.socket)


def test_a_client_that_may_not_ask_takes_no_place(agent):
    with XdsDoor(agent.socket, patches={".program.CLIENTS_MAX": 1}) as door:
        with door.client(source="127.0.0.66") as stranger:
            stranger.subscribe(CLUSTERS)
            assert stranger.ending() == (7, "its address is neither on loopback nor in xds.allow")
            assert is_served(door, "web")
            read_to_end(stranger.socket)
        wait_until(lambda: any("127.0.0.66" in it for it in warnings_of(agent, "xds")))


def test_tls_and_an_endless_frame_are_named(door, ads):
    with connect(door) as other:
        other.sendall(b"\x16\x03\x01\x02\x00")
        door.line("without TLS")
    with suppress(ConnectionError):
        ads.socket.sendall(b"\xff\xff\xff\0\0\0\0\0\x01" + bytes(200_000))
    door.line("overlong frame")


def test_damaged_connections_harm_no_other(door, ads):
    """The fixture fails for a traceback in the door's log."""
    chance = random.Random(1)
    for _ in range(300):
        with ExitStack() as stack:
            other = stack.enter_context(door.client())
            other.http2.send_data(1, framed(request(CLUSTERS, "web")))
            other.http2.ping(bytes(8))
            other.http2.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 9})
            headers = {":method": "POST", ":scheme": "http", ":path": "/a", ":authority": "b"}
            other.http2.send_headers(3, list(headers.items()), end_stream=True)
            chance.choice([other.http2.end_stream, other.http2.reset_stream])(1)
            if chance.random() < 0.3:
                other.http2.close_connection()
            data = bytearray(other.http2.data_to_send())
            for _ in range(chance.randrange(4)):
                data[chance.randrange(len(data))] = chance.choice([0, 1, 3, 4, 5, 8, 9, 255])
            stack.enter_context(suppress(OSError))
            other.socket.sendall(data)
            other.socket.shutdown(socket.SHUT_WR)
            read_to_end(other.socket)
    ads.assert_nothing_is_due()
