"""A client that a test steers: `python -m tests.agent.host.puppet SOCKET [UID]`.

Each line of its input is a call, `[name, arguments]`, and each line of its output is the result.
A name is one of `ACTIONS`, or else an operation of the agent.
"""

import json
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from discoagent.errors import DiscoError
from tests.agent.harness import Raw

THREAD = ThreadPoolExecutor(1)  # the kernel lists a child under the thread that started it
CHILDREN = []


def spawn(*, nested=False, user=None):
    """Start a child that ends with us; `nested`: as the first process of a new pid namespace."""
    command = ["sh", "-c", "echo; read _"]
    if nested:
        # The shell's child is an orphan at once, and so becomes a child of this process, PID 1.
        command = ["unshare", "--pid", "sh", "-c", "sleep 600 & echo $!"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    child = THREAD.submit(subprocess.Popen, command, user=user, **pipes).result()
    CHILDREN.append(child)
    printed = child.stdout.readline()
    if nested:
        child.wait()
    return int(printed) if nested else child.pid


ACTIONS = {"spawn": spawn, "getpid": os.getpid, "kill": lambda pid: os.kill(pid, 9)}


@contextmanager
def puppet(place, *arguments):
    """Start one under the command `place`; yield the function that makes it call."""
    command = [*place, sys.executable, "-m", __name__, *arguments]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as it:

        def call(name, /, **arguments):
            print(json.dumps([name, arguments]), file=it.stdin, flush=True)
            return json.loads(it.stdout.readline())

        yield call


def main(path, uid=None):
    if uid:
        os.setuid(int(uid))
    with Raw(path) as asker:
        for name, arguments in map(json.loads, sys.stdin):
            result = "accepted"
            try:
                if name in ACTIONS:
                    result = ACTIONS[name](**arguments)
                else:
                    asker.ask(name, **arguments)
            except DiscoError as error:
                result = f"{type(error).__name__}: {error.message}"
            print(json.dumps(result), flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
