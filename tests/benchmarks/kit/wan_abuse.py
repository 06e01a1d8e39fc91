"""Bad input for a gateway: `python -m tests.benchmarks.kit.wan_abuse HOST:PORT KEY_FILE`.

A line on its stdin names one of `KINDS`, which it sends up to a thousand times a second. The next
line ends that, and its answer is the number of attempts.
"""

import contextlib
import os
import sys
import threading
from collections.abc import Iterator
from itertools import count
from pathlib import Path

import zmq

from discoagent.core.entry import Kind
from discoagent.datacenters.codec import encode_ask
from discoagent.datacenters.limits import WANTS_MAX
from discoagent.datacenters.messages import Ask, ViewKey, Want
from discoagent.model.cluster_key import ClusterKey, parse_keys
from tests.mesh.gateways import OTHER_KEY, asker, has_ended

SOURCE = "127.0.0.9"  # not the address of the other datacenter's gateway
PATIENCE = 1.0


def _until_cut_off(address: str, key: ClusterKey, frame: bytes) -> Iterator[None]:
    while True:
        with asker(address, key, SOURCE) as dealer:
            while not has_ended(dealer, 0.001):
                with contextlib.suppress(zmq.Again):
                    dealer.send(frame, zmq.NOBLOCK)
                yield


def _random_views(address: str, key: ClusterKey) -> Iterator[None]:
    with asker(address, key, SOURCE) as dealer:
        for number in count(1):
            views = (ViewKey("west", Kind.SERVICE, os.urandom(8).hex()) for _ in range(WANTS_MAX))
            dealer.send(encode_ask(Ask(number, tuple(map(Want, views)), prompt=True)))
            if dealer.poll(PATIENCE * 1000):
                dealer.recv()
            yield


KINDS = {
    "a wrong key": lambda address, _: _until_cut_off(address, OTHER_KEY, bytes(100)),
    "garbage": lambda address, key: _until_cut_off(address, key, bytes(10_000)),
    "oversized messages": lambda address, key: _until_cut_off(address, key, bytes(2**21)),
    "random views": _random_views,
}


class Sender(threading.Thread):
    """Takes the steps of one kind until it is stopped."""

    def __init__(self, steps: Iterator[None]) -> None:
        super().__init__()
        self.attempts, self.stopped = 0, False
        self._steps = steps

    def run(self) -> None:
        with contextlib.closing(self._steps):
            for _ in self._steps:
                self.attempts += 1
                if self.stopped:
                    return


def main(address: str, key_file: str) -> None:
    """Serve until stdin is closed."""
    key = parse_keys(Path(key_file).read_text(), "")[0]
    print(flush=True)
    while kind := sys.stdin.readline().strip():
        sender = Sender(KINDS[kind](address, key))
        sender.start()
        print(0, flush=True)
        sys.stdin.readline()
        sender.stopped = True
        sender.join()
        print(sender.attempts, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
