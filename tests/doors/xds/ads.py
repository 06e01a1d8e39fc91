"""A blocking ADS client on bare HTTP/2, which can also send what no real client does."""

import socket
from collections import defaultdict, deque
from itertools import count
from typing import NamedTuple

from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection

from discoagent import endpoints
from discoagent.doors.xds import protobuf
from discoagent.doors.xds.messages import ENDPOINTS, LISTENERS
from tests.waiting import DEADLINE

METHOD = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources"


def request(type_url, *names, version="", nonce="", error=None, user_agent=None):
    """Encode a DiscoveryRequest."""
    fields = [(1, version), *((3, it) for it in names), (4, type_url), (5, nonce)]
    detail = b"" if error is None else protobuf.message(6, protobuf.string(2, error))
    node = protobuf.message(2, protobuf.string(6, user_agent)) if user_agent else b""
    return node + b"".join(protobuf.string(*it) for it in fields) + detail


def damaged_request(chance):
    """Return a request in which a few random spans are replaced."""
    data = bytearray(request(ENDPOINTS, "web", "größe.db", version="1", nonce="2", error="no"))
    for _ in range(chance.randint(1, 3)):
        start = chance.randrange(len(data) + 1)
        other = chance.choice([b"", b"\xff" * 11, *map(chance.randbytes, (1, 1, 2))])
        data[start : start + chance.choice([0, 1, 1, 2, 200])] = other
    return bytes(data)


def framed(message):
    return b"\0" + len(message).to_bytes(4) + message


def at(data, *path):
    """Return the strings or messages at a path of field numbers."""
    found = [data]
    for number in path:
        found = [
            it for each in found for field, it in protobuf.read_fields(each) if field == number
        ]
    return found


class Response(NamedTuple):
    type_url: str
    version: str
    nonce: str
    resources: dict[str, bytes]
    data: bytes

    @classmethod
    def read(cls, data):
        resources = {at(it, 1)[0].decode(): it for it in at(data, 2, 2)}
        return cls(*(at(data, it)[0].decode() for it in (4, 1, 5)), resources, data)

    def endpoints(self, name):
        """Return the weights of a ClusterLoadAssignment by `HOST:PORT`."""
        found = {}
        for it in at(self.resources[name], 2, 2):
            (address,), (weight,) = at(it, 1, 1, 1), at(it, 4)
            (host,) = at(address, 2)
            port, _ = protobuf._read_varint(address, len(host) + 3)
            place = str(endpoints.Endpoint(host.decode(), port))
            assert place not in found
            found[place] = protobuf._read_varint(weight, 1)[0]
        return found


class EndedError(Exception):
    """The stream has ended; the arguments are gRPC's status and message."""


class Ads:
    """One connection. Its methods use the stream that was opened last."""

    def __init__(self, address, *, method=METHOD, source=None):
        place = endpoints.parse(address, port_max=65_535)
        self.socket = socket.create_connection(place, DEADLINE, source and (source, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.http2 = H2Connection(H2Configuration(header_encoding="utf-8"))
        self.http2.initiate_connection()
        self._received, self._arrived = defaultdict(bytearray), defaultdict(deque)
        self._probes = count()
        self.open(method)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.close()

    def close(self):
        self.socket.close()

    def open(self, method=METHOD):
        """Open a further stream."""
        self.stream = self.http2.get_next_available_stream_id()
        self._names, self._has_ended = {}, False
        headers = {":method": "POST", ":scheme": "http", ":path": method, ":authority": "door"}
        self.http2.send_headers(
            self.stream, [*headers.items(), ("content-type", "application/grpc")]
        )
        self.flush()

    def flush(self):
        self.socket.sendall(self.http2.data_to_send())

    def write(self, data):
        """Send bytes on the stream, until the door ends it."""
        while data and not self._has_ended:
            if size := min(self.http2.local_flow_control_window(self.stream), 16_384):
                self.http2.send_data(self.stream, data[:size])
                data = data[size:]
                self.flush()
            else:
                self._read()

    def subscribe(self, type_url, *names, **fields):
        """Replace the names of a type."""
        self._names[type_url] = names
        self.write(framed(request(type_url, *names, **fields)))

    def ack(self, response, error=None):
        """Accept a response, or refuse it with a message."""
        type_url, version, nonce, *_ = response
        self.subscribe(type_url, *self._names[type_url], version=version, nonce=nonce, error=error)

    def receive(self, *, ack=True):
        """Return the next response. Raises EndedError, or EOFError if the connection has ended."""
        while not self._arrived[self.stream]:
            self._read()
        response = self._arrived[self.stream].popleft()
        if isinstance(response, EndedError):
            raise response
        if ack:
            self.ack(response)
        return response

    def ask(self, type_url, *names, **fields):
        """Subscribe, and return the next response, which must be of this type."""
        self.subscribe(type_url, *names, **fields)
        response = self.receive()
        assert response.type_url == type_url
        return response

    def until(self, name, expected):
        """Receive until a subscribed name has these endpoints with these weights."""
        while True:
            it = self.receive()
            if it.type_url == ENDPOINTS and name in it.resources and it.endpoints(name) == expected:
                return it

    def assert_nothing_is_due(self):
        """Anything due would come before the second of two answers about listeners."""
        for _ in range(2):
            name = f"probe-{next(self._probes)}"
            assert list(self.ask(LISTENERS, name).resources) == [name]

    def ending(self):
        """Return the status and the message with which the stream ends."""
        try:
            response = self.receive(ack=False)
        except EndedError as ended:
            return ended.args
        raise AssertionError(f"the stream goes on with {response.type_url}")

    def _read(self):
        if not (data := self.socket.recv(1 << 16)):
            raise EOFError
        for event in self.http2.receive_data(data):
            if isinstance(event, events.DataReceived):
                self.http2.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                self._collect(event.stream_id, event.data)
            elif "grpc-status" in (headers := dict(getattr(event, "headers", ()))):
                ended = EndedError(int(headers["grpc-status"]), headers.get("grpc-message", ""))
                self._arrived[event.stream_id].append(ended)
                self._has_ended |= event.stream_id == self.stream
        self.flush()

    def _collect(self, stream, data):
        received = self._received[stream]
        received += data
        while len(received) >= (end := 5 + int.from_bytes(received[1:5])):
            self._arrived[stream].append(Response.read(bytes(received[5:end])))
            del received[:end]
