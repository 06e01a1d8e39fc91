"""The end of a ZeroMQ context, after which the next incarnation listens on the same ports."""

import signal
import subprocess
import sys
import threading
import time

import pytest
import zmq

from discoagent.mesh.sockets import FAREWELL_LINGER_MS, end_context, new_context
from tests.ports import free_address
from tests.waiting import DEADLINE, wait_until


def test_a_signal_does_not_shorten_it_and_is_handled():
    """A reload or a stop may arrive between two incarnations."""
    context, ended, handled = new_context(), threading.Event(), []
    dealer = context.socket(zmq.DEALER)
    dealer.connect(f"tcp://{free_address()}")
    dealer.send(b"nobody takes this")

    def keep_signalling():
        while not ended.wait(0.005):
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)

    former = signal.signal(signal.SIGUSR1, lambda *_: handled.append(None))
    sender = threading.Thread(target=keep_signalling)
    sender.start()
    try:
        began = time.monotonic()
        dealer.close(linger=FAREWELL_LINGER_MS)
        end_context(context)
        waited_ms = 1_000 * (time.monotonic() - began)
        handled.clear()
        wait_until(lambda: handled)
    finally:
        ended.set()
        sender.join()
        signal.signal(signal.SIGUSR1, former)

    assert waited_ms > FAREWELL_LINGER_MS / 2


LEAKING = """
import signal, sys, zmq
from discoagent.mesh.sockets import end_context, new_context
context = new_context()
leaked = context.socket(zmq.DEALER)
signal.signal(signal.SIGALRM, lambda *_: sys.exit(9))
signal.setitimer(signal.ITIMER_REAL, 0.2)
end_context(context)
"""


@pytest.mark.thorough
def test_an_alarm_ends_the_wait_for_a_leaked_socket():
    """That is how the time limit of a test works."""
    done = subprocess.run([sys.executable, "-c", LEAKING], timeout=DEADLINE, check=False)

    assert done.returncode == 9
