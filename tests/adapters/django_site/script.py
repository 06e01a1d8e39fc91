"""`script GROUP COUNT NAME...`: blocking code that says `NAME:0`, `NAME:1` and so on to a group.

Each name has a thread, or a child process if it begins with `fork`. The main thread says `main:0`
before them, and `main:1` after them.
"""

import multiprocessing
import signal
import sys
from concurrent.futures import ThreadPoolExecutor

from asgiref.sync import async_to_sync
from channels.layers import get_channel_layer


def say(group: str, text: str) -> None:
    async_to_sync(get_channel_layer().group_send)(group, {"type": "show", "text": text})


def count_up(group: str, name: str, count: int) -> None:
    for number in range(count):
        say(group, f"{name}:{number}")


def in_child(group: str, name: str, count: int) -> None:
    signal.alarm(20)  # a child that hangs would outlive the test, and keep its pipe open
    count_up(group, name, count)


def main(group: str, count: int, names: list[str]) -> None:
    say(group, "main:0")  # so that the children inherit a layer that is in use
    fork = multiprocessing.get_context("fork").Process
    forked = [it for it in names if it.startswith("fork")]
    children = [fork(target=in_child, args=(group, it, count)) for it in forked]
    for child in children:
        child.start()
    with ThreadPoolExecutor(len(names) + 1) as threads:
        list(threads.map(lambda it: count_up(group, it, count), {*names} - {*forked}))
    for child in children:
        child.join()
    say(group, "main:1")
    sys.exit(any(child.exitcode for child in children))


if __name__ == "__main__":
    main(sys.argv[1], int(sys.argv[2]), sys.argv[3:])
