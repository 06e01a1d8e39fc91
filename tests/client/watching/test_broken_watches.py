"""Watches whose agent goes, comes back, is silent or sends nonsense; and their ends."""

import threading
from collections.abc import Iterable
from typing import Any

import pytest

from discoagent.client._async import watch as async_watch
from discoagent.client._sync import watch as sync_watch
from discoagent.errors import AgentUnavailable, DiscoError, InvalidRequest, TimeoutExpired
from tests.client.blocking import Connect
from tests.client.clock import Clock
from tests.client.specimens import added, row
from tests.client.stub import SHORT, Reply, Stub, friendly, in_thread, silent
from tests.waiting import DEADLINE


def test_a_watch_ends_when_another_thread_closes_it(path: str, connect: Connect) -> None:
    with Stub(path, friendly), connect(path) as disco:
        watch = disco.watch()
        synced = threading.Event()

        closer = in_thread(synced.wait, watch.close)
        kinds = []
        for event in watch:
            kinds.append(event.kind)
            if event.kind == "synced":
                synced.set()
        closer.join()

        assert kinds == ["added", "synced"]
        assert watch.closed
        assert watch.poll(0) is None


def test_a_watch_that_waits_for_its_agent_ends_when_it_is_closed(
    path: str, connect: Connect
) -> None:
    away = threading.Event()
    links = []

    def on_link(up: bool) -> None:
        links.append(up)
        away.set()

    with Stub(path, friendly) as stub, connect(path) as disco:
        watch = disco.watch(on_link=on_link)
        assert [next(watch).kind, next(watch).kind] == ["added", "synced"]
        stub.stop()
        closer = in_thread(away.wait, disco.close)

        assert list(watch) == []
        closer.join()
        assert links == [False]


def test_a_watch_continues_at_the_next_agent_and_reports_it(path: str, connect: Connect) -> None:
    links: list[bool] = []
    with connect(path) as disco:
        with Stub(path, friendly):
            watch = disco.watch(on_link=links.append)
            assert [next(watch).kind, next(watch).kind] == ["added", "synced"]
        assert watch.poll(SHORT) is None
        with Stub(path, friendly) as second:
            waiter = in_thread(lambda: second.wait_for("watch"), watch.close)
            assert list(watch) == []
            waiter.join()

    assert links == [False, True]


def test_closing_the_client_ends_its_watches(path: str, connect: Connect) -> None:
    with Stub(path, friendly):
        disco = connect(path)
        watch = disco.watch()
        assert next(watch).kind == "added"
        disco.close()

        assert list(watch) == []


def test_a_dropped_watch_leaves_nothing_behind(path: str, connect: Connect) -> None:
    with Stub(path, friendly) as stub, connect(path) as disco:
        for event in disco.watch():
            assert event.kind == "added"
            break
        del event
        stub.wait_for("cancel")

        assert list(disco._state.watches) == []


def test_a_watchs_own_time_is_over(
    path: str, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock, timeout = Clock(), 10 * DEADLINE
    for module in (sync_watch, async_watch):
        monkeypatch.setattr(module, "time", clock)
    with Stub(path, friendly), connect(path) as disco:
        watch = disco.watch(timeout=timeout)
        assert [next(watch).kind, next(watch).kind] == ["added", "synced"]
        clock.offset = timeout - SHORT

        with pytest.raises(TimeoutExpired, match=f"after {timeout:g} s"):
            next(watch)
        assert not watch.closed
        assert watch.poll(5) is None


def test_a_watch_without_an_agent_fails_at_once(path: str, connect: Connect) -> None:
    with connect(path, timeout=60) as disco, pytest.raises(AgentUnavailable, match=path):
        disco.watch()


def test_a_watch_of_a_silent_agent_times_out(path: str, connect: Connect) -> None:
    with (
        Stub(path, silent),
        connect(path, timeout=SHORT) as disco,
        pytest.raises(TimeoutExpired),
    ):
        disco.watch()


@pytest.mark.parametrize("batch", [5, [[1]], [["added", 1, ["web"], None]]])
def test_nonsense_ends_a_watch_with_an_error_of_the_protocol(
    path: str, batch: Any, connect: Connect
) -> None:
    def handler(operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
        if operation == "watch":
            return [(number, 2, batch)]
        return friendly(operation, number, arguments)

    with Stub(path, handler), connect(path) as disco:
        watch = disco.watch()
        with pytest.raises(DiscoError, match="local protocol"):
            next(watch)

        assert watch.closed


def test_a_watch_that_is_refused_raises_the_refusal(path: str, connect: Connect) -> None:
    def handler(operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
        if operation == "watch":
            body = {"code": 2, "kind": "invalid", "message": "services: bad", "field": "services"}
            return [(number, 1, body)]
        return friendly(operation, number, arguments)

    with Stub(path, handler), connect(path) as disco, pytest.raises(InvalidRequest, match="bad"):
        next(disco.watch("!"))


def test_a_watch_gives_room_as_its_events_are_consumed(path: str, connect: Connect) -> None:
    def handler(operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
        if operation != "watch":
            return friendly(operation, number, arguments)
        batches: list[Any] = [[added(row(id=str(n)))] for n in range(16)]
        batches.append([])
        return [(number, 2, batch) for batch in batches]

    with Stub(path, handler) as stub, connect(path) as disco, disco.watch() as watch:
        for _ in range(16):
            assert "more" not in [operation for operation, _ in stub.seen][:-2]
            assert next(watch).kind == "added"
        assert watch.poll(SHORT) is None
        stub.wait_for("more", 2)
        rooms = [arguments["batches"] for operation, arguments in stub.seen if operation == "more"]
        assert rooms == [8, 8]
