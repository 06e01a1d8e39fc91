"""Waiting for an address. `tests/lab/test_addresses.py` has hosts whose network comes late."""

import asyncio
from types import SimpleNamespace

import pytest

from discoagent.endpoints import parse
from discoagent.system import network
from discoagent.system.network import listenable, wait_for
from discoagent.system.systemd import Manager


async def test_nothing_waits_to_end_the_start_once_the_address_is_there() -> None:
    """Such a task would report a stuck agent as ready, and feed its watchdog."""
    await wait_for(lambda: listenable(parse("127.0.0.1:1"), "bind"), Manager({}), lambda: False)
    await asyncio.sleep(0)
    assert asyncio.all_tasks() == {asyncio.current_task()}


async def test_without_a_thread_the_start_only_goes_on_waiting(monkeypatch: pytest.MonkeyPatch):
    async def no_thread(_: object) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(asyncio, "to_thread", no_thread)
    monkeypatch.setattr(network, "BOOT_SECONDS", 0.0)
    reported = []
    manager = SimpleNamespace(listens=True, ready=reported.append)

    await network._let_the_boot_go_on(manager, lambda: "waiting")

    assert reported == []
