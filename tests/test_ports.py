"""The ports of tests are not those that the kernel or another test process may take."""

import socket
import subprocess
import sys

from tests import ports
from tests.house.project import ROOT


def test_a_port_in_use_is_skipped_with_its_neighbour():
    first = next(it for it in iter(ports.free_port, None) if it % ports.BLOCK_SIZE < 50)
    with socket.create_server(("127.0.0.1", first + 3)):
        assert ports.free_port() > first + 3


def test_another_process_gets_no_port_of_our_block():
    """It nearly always tries that block first."""
    ours = ports.free_port() // ports.BLOCK_SIZE * ports.BLOCK_SIZE
    code = f"""
from tests import ports
ports.BLOCKS = [{ours}] * 1000 + [*ports.BLOCKS]
print(ports.free_port())
"""
    theirs = int(subprocess.check_output([sys.executable, "-c", code], cwd=ROOT))

    assert theirs not in range(ours, ours + ports.BLOCK_SIZE)
