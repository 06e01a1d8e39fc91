"""The TLS listener of the HTTP door: the memory of silent connections, and the time to a renewal.

Each figure has a door of its own. Its clients fall silent before, in or after their handshake.
"""

import resource
import socket
import ssl
import time
from contextlib import ExitStack, suppress

from tests.agent.harness import Cluster, scratch_directory
from tests.agent.health.servers import SHOP
from tests.benchmarks.kit.processes import resident
from tests.benchmarks.kit.report import at_most, row, title
from tests.doors.door import HttpDoor
from tests.doors.tls_door import LOCALHOST, TlsDoor, trusting, write_secret

SILENT_MIB, RENEWAL_SECONDS = 30, 5


def main(*, connections=900):
    """Measure, and print each figure."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    with Cluster("a") as cluster, scratch_directory() as directory:
        agent = cluster["a"].socket
        title(f"tls: {connections} silent connections")
        with HttpDoor(agent) as door:
            row("idle door without TLS, memory", f"{_mib(door):.1f} MiB")
        one_file = dict.fromkeys(("tls_cert_file", "tls_key_file"), "both")
        write_secret(directory / "both", LOCALHOST.read_text())
        with TlsDoor(agent, directory, one_file) as door:
            row("idle door with TLS, memory", f"{_mib(door):.1f} MiB")
            began = time.monotonic()
            write_secret(directory / "both", SHOP.read_text())
            door.line("serving the new certificate")
            took = time.monotonic() - began
            row("a renewal", f"{took:.1f} s", "-", at_most("time", took, RENEWAL_SECONDS, " s"))
        stages = {"before": _without_handshake, "in": _in_handshake, "after": TlsDoor.connect}
        for when, connect in stages.items():
            with TlsDoor(agent, directory) as door, ExitStack() as stack:
                before = _mib(door)
                for _ in range(connections):
                    stack.enter_context(connect(door))
                assert door.ask_tls("/v1/services").status == 200  # so all have been accepted
                added = _mib(door) - before
            goal = at_most("memory", added, SILENT_MIB, " MiB")
            row(f"silent {when} the handshake, memory added", f"{added:.1f} MiB", "-", goal)


def _without_handshake(door):
    return socket.create_connection(("127.0.0.1", door.tls_port))


def _in_handshake(door):
    """Return a connection whose client has sent its hello, and has had the door's reply."""
    hello = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        trusting().wrap_bio(ssl.MemoryBIO(), hello, server_hostname="localhost").do_handshake()
    client = _without_handshake(door)
    client.sendall(hello.read())
    client.recv(1)
    return client


def _mib(door):
    return resident(door.process.pid) / 2**20
