"""Linux with another ABI, under emulation, or without msgpack's C extension."""

import socket
import struct
import subprocess
import sys
from types import SimpleNamespace

import pytest

from discoagent import Disco
from discoagent.api import socket_path
from discoagent.errors import TimeoutExpired
from discoagent.mesh.tcp_connections import TcpConnection
from tests.agent.harness import FRESH, Cluster, scratch_directory, start_agent
from tests.agent.programs import short_tcp_info
from tests.agent.users import as_user
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

SO_SNDTIMEO_NEW = 67
NESTED_FRAMES = """
import msgpack
from discoagent.wire.codec import WireError, decode

assert msgpack.Unpacker.__module__ == "msgpack.fallback"
nested = b"\\x91" * 100_000 + b"\\0"
start = b"\\xdc\\0\\x20\\x01\\x01"  # 32 fields: the version, a kind, and then the sender
for sender in (b"\\x92" + nested, b"\\x93\\xa1a\\x01" + nested):  # is read, is skipped
    try:
        decode(start + sender)
    except WireError as error:
        print(error.reason)
"""


def test_a_client_with_32_bit_longs_and_64_bit_times(monkeypatch):
    def pack(layout, *values):
        return struct.pack(layout.replace("l", "i"), *values)

    monkeypatch.setattr(socket, "SO_SNDTIMEO", SO_SNDTIMEO_NEW)
    monkeypatch.setattr(socket_path, "struct", SimpleNamespace(pack=pack))
    with scratch_directory() as directory, socket.socket(socket.AF_UNIX) as listener:
        listener.bind(path := str(directory / "agent.sock"))
        listener.listen(0)

        assert socket_path.listening_path([path], DEADLINE) == path
        with pytest.raises(TimeoutExpired, match="accepts no connections"):
            socket_path.listening_path([path], 0.05)


@pytest.mark.root
def test_a_uid_is_unsigned():
    uid = 3_000_000_000
    with (
        scratch_directory() as directory,
        start_agent(directory, settings={"socket_mode": "0666"}) as agent,
    ):
        directory.chmod(0o755)

        def register():
            with Disco(agent.socket, timeout=DEADLINE) as disco:
                disco.register("web", port=80)
                return disco.list("web")[0].owner.uid

        assert as_user(uid, register) == uid


def test_a_short_tcp_info_shows_no_acknowledgement(monkeypatch):
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as end,
    ):
        connection = TcpConnection(end.fileno(), server.getsockname())
        assert connection.acknowledged_within(DEADLINE)
        monkeypatch.setattr(socket.socket, "getsockopt", short_tcp_info.getsockopt)
        assert not connection.acknowledged_within(DEADLINE)


def join_and_replicate(cluster, program):
    other = cluster.start("b", program=program)
    cluster.wait_acquainted()
    with Disco(cluster["a"].socket) as a, Disco(other.socket, timeout=DEADLINE) as b:
        a.register("web", port=80, tags=["v2"])
        b.wait("web", timeout=DEADLINE)
        assert [(it.node, it.port) for it in b.list("web", tag="v2")] == [("a", 80)]
        assert "peer a" in [it.subject for it in b.examine()]


def test_an_agent_with_a_short_tcp_info_joins():
    with Cluster("a") as cluster:
        join_and_replicate(cluster, short_tcp_info.__name__)


@pytest.mark.release_only
def test_an_agent_with_msgpack_in_python_joins(monkeypatch):
    with Cluster("a") as cluster:
        monkeypatch.setenv("MSGPACK_PUREPYTHON", "1")
        join_and_replicate(cluster, FRESH)


def test_msgpack_in_python_refuses_deep_nesting(monkeypatch):
    monkeypatch.setenv("MSGPACK_PUREPYTHON", "1")
    printed = subprocess.check_output([sys.executable, "-c", NESTED_FRAMES], text=True)
    assert printed.split() == ["type", "malformed"]
