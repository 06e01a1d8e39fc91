"""Keeps the threads of the client out of the way of a fork in C.

uWSGI loads the application, releases the GIL, and forks. If another thread has the GIL at that
moment, the worker inherits it locked and hangs. So a call that starts or wakes a thread returns
only when that thread waits in the kernel.
"""

import threading
import time
from collections.abc import Callable
from pathlib import Path

from discoagent.system.proc import Stat

POLL_SECONDS = 0.0001


def wait_until_asleep(
    thread: threading.Thread | None, timeout: float, is_idle: Callable[[], bool] = lambda: True
) -> None:
    """Wait until the thread has ended, or sleeps while `is_idle`; at most `timeout` seconds.

    Only the main thread waits, because that is the one in which servers load and fork.
    """
    if thread is None or threading.current_thread() is not threading.main_thread():
        return
    if thread.native_id == threading.get_native_id():  # gevent has made it a greenlet
        return
    until = time.monotonic() + timeout
    while thread.is_alive() and time.monotonic() < until:
        if is_idle() and _is_asleep(thread) and is_idle():
            return
        time.sleep(POLL_SECONDS)


def _is_asleep(thread: threading.Thread) -> bool:
    """Ask the kernel, because the thread itself can report only while it still has the GIL.

    Reading releases the GIL, so a thread that waits for the GIL shows as running.
    """
    try:
        return Stat(Path(f"/proc/self/task/{thread.native_id}/stat").read_bytes()).is_asleep
    except OSError:  # it has ended, or there is no /proc
        return True
