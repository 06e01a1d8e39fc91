"""Connections that have ended take no descriptor with them."""

import os

from discoagent.mesh.tcp_connections import TcpConnection


def test_the_number_belongs_to_another_kind_of_file() -> None:
    """The copy of the descriptor is closed again."""
    number = os.eventfd(0)
    try:
        before = os.listdir("/proc/self/fd")
        TcpConnection(number, ("10.0.0.1", 7800)).end()

        assert os.listdir("/proc/self/fd") == before
    finally:
        os.close(number)
