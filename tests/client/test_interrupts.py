"""An exception of a signal handler, such as KeyboardInterrupt, at any place in a call."""

import dis
import sys
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Any

import pytest

from discoagent.client import Disco
from discoagent.errors import DiscoError
from tests.agent.harness import AgentProcess

pytestmark = pytest.mark.thorough

# After these instructions CPython runs signal handlers.
CHECKED = {dis.opmap[name] for name in ("CALL", "CALL_FUNCTION_EX", "RESUME", "JUMP_BACKWARD")}
TRACED = ("/discoagent/", "/threading.py", "/contextlib.py")


class Interrupted(BaseException):
    """Raised by the signal handler."""


def interrupt() -> None:
    raise Interrupted


def interrupted(
    work: Callable[[], object], skipped: int, handler: Callable[[], None] = interrupt
) -> bool:
    """Run `work`, and `handler` where the next signal after `skipped` ones would be handled.

    Returns False if it ended before.
    """
    places = iter(range(skipped + 1))
    previous, handled = 0, False

    def trace(frame: FrameType, event: str, _: Any) -> Any:
        nonlocal previous, handled
        if not any(part in frame.f_code.co_filename for part in TRACED):
            return None
        frame.f_trace_opcodes = True
        if event == "opcode":
            before, previous = previous, frame.f_code.co_code[frame.f_lasti]
            if before in CHECKED and next(places, None) is None:
                sys.settrace(None)
                handled = True
                handler()
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        work()
    except Interrupted:
        return True
    finally:
        sys.settrace(before)
    return handled


@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")  # unclosed sockets
@pytest.mark.parametrize("name", ["update", "get", "register", "watch"])
def test_a_client_works_after_an_interrupted_call(agent: AgentProcess, name: str) -> None:
    with Disco(agent.socket, timeout=2) as disco:
        service = f"interrupted-{name}"
        made = disco.register(service, port=1)
        work: Callable[[], object] = {
            "update": lambda: made.update(meta={"by": "the interrupted call"}),
            "get": lambda: disco.get(service),
            "register": lambda: disco.register("other", port=2).close(),
            "watch": lambda: next(disco.watch(service)),
        }[name]
        count = 0
        while interrupted(work, count):
            count += 1
            made.update(meta={"count": str(count)})
            assert disco.get(service).meta == {"count": str(count)}
        assert count > 50


def test_a_handler_closes_the_client_within_an_update(agent: AgentProcess) -> None:
    """The instance is gone when `close` returns, because the handler may never return."""

    def closed_at(place: int) -> bool:
        def update() -> None:
            with suppress(DiscoError):
                made.update(port=2)

        def handler() -> None:
            disco.close()
            assert other.list("closed") == []

        with Disco(agent.socket, timeout=30) as disco:
            made = disco.register("closed", port=1, ttl="1h")
            return interrupted(update, place, handler)

    with Disco(agent.socket, timeout=30) as other:
        count = 0
        while closed_at(count):
            count += 1
            assert other.list("closed") == []
    assert count > 50
