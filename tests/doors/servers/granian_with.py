"""Runs granian with the start method of the first argument, which its command cannot select."""

import multiprocessing
import sys

from granian.cli import entrypoint
from granian.server.mp import WorkerProcess

if __name__ == "__main__":
    method = sys.argv.pop(1)
    multiprocessing.set_start_method(method)
    # Otherwise granian takes `spawn` in place of `forkserver`.
    WorkerProcess._spawn_method = property(lambda _: method, lambda *_: None)
    entrypoint()
