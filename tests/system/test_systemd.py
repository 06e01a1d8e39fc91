"""Notifications to the service manager, received by a real socket."""

import os
import resource
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from discoagent.system.systemd import (
    FRESH_START_FILE,
    STATUS_INTERVAL,
    Manager,
    address,
    message,
    watchdog_limit,
)
from tests.agent.notified import Listener

US = 1_000_000


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[Listener]:
    """A manager that listens."""
    listener = Listener(str(tmp_path / "notify"))
    yield listener
    listener.close()


class Clock:
    """A clock that advances only when the test sets it."""

    def __init__(self) -> None:
        self.now = 100.0

    def __call__(self) -> float:
        return self.now


Manage = Callable[..., Manager]


@pytest.fixture
def manage() -> Iterator[Manage]:
    """Return the constructor of managers, which are closed after the test."""
    with ExitStack() as managers:
        yield lambda *arguments: managers.enter_context(closing(Manager(*arguments)))


def test_the_address_of_notifications() -> None:
    """A path, an abstract name, nowhere."""
    assert address({"NOTIFY_SOCKET": "/run/x"}) == "/run/x"
    assert address({"NOTIFY_SOCKET": "@x"}) == "\0x"
    assert address({}) is None
    assert address({"NOTIFY_SOCKET": ""}) is None
    assert address({"NOTIFY_SOCKET": "vsock:2:1"}) is None


@pytest.mark.parametrize(
    ("environ", "limit"),
    [
        ({"WATCHDOG_USEC": "8000000"}, 8.0),
        ({"WATCHDOG_USEC": "8000000", "WATCHDOG_PID": "7"}, 8.0),
        ({"WATCHDOG_USEC": "8000000", "WATCHDOG_PID": "8"}, None),
        ({"WATCHDOG_USEC": "soon"}, None),
        ({"WATCHDOG_USEC": "0"}, None),
        ({}, None),
    ],
)
def test_the_watchdog_s_limit(environ: dict[str, str], limit: float | None) -> None:
    """For this process alone, and only if it waits at all."""
    assert watchdog_limit(environ, 7) == limit


def test_a_message_is_a_line_each() -> None:
    """A value cannot pretend to be another line."""
    assert (
        message({"READY": "1", "STATUS": "3 nodes\nREADY=0"}) == b"READY=1\nSTATUS=3 nodes READY=0"
    )


@pytest.mark.parametrize("abstract", [False, True])
def test_the_notifications_of_an_agent(tmp_path: Path, abstract: bool, manage: Manage) -> None:
    """Ready, reloaded, stopping, each with its words."""
    listener = Listener(f"@disco-{os.getpid()}" if abstract else str(tmp_path / "notify"))
    manager = manage({"NOTIFY_SOCKET": listener.path}, Clock())
    manager.ready("alone")
    manager.reloading()
    manager.ready("alone")
    manager.stopping("held by the peers")

    assert listener.heard() == [
        "READY=1\nSTATUS=alone",
        f"RELOADING=1\nMONOTONIC_USEC={100 * US}",
        "READY=1\nSTATUS=alone",
        "STOPPING=1\nSTATUS=held by the peers",
    ]
    listener.close()


def test_the_watchdog_is_fed_by_ticks(listener: Listener, manage: Manage) -> None:
    """The watchdog is fed three times per interval, and not without a tick."""
    clock = Clock()
    environ = {"NOTIFY_SOCKET": listener.path, "WATCHDOG_USEC": str(6 * US)}
    manager = manage(environ, clock)
    manager.ready("up")
    listener.heard()
    heard = []
    for _ in range(24):
        manager.tick(lambda: "up")
        heard += listener.heard()
        clock.now += 0.25

    assert heard == ["WATCHDOG=1"] * 3


def test_a_status_is_sent_when_it_changes(listener: Listener, manage: Manage) -> None:
    """And looked at now and then: it costs a count of everything."""
    clock, looks = Clock(), list[float]()
    manager = manage({"NOTIFY_SOCKET": listener.path}, clock)

    def status() -> str:
        looks.append(clock.now)
        return f"{len(looks) // 2} nodes"

    for _ in range(4 * 4):
        manager.tick(status)
        clock.now += STATUS_INTERVAL / 4

    assert len(looks) == 4
    assert listener.heard() == ["STATUS=0 nodes", "STATUS=1 nodes", "STATUS=2 nodes"]


def test_a_notification_without_room_is_sent_again(listener: Listener, manage: Manage) -> None:
    """The manager may be busy; the loop does not wait for it."""
    clock = Clock()
    environ = {"NOTIFY_SOCKET": listener.path, "WATCHDOG_USEC": str(6 * US)}
    manager = manage(environ, clock)
    for _ in range(1_000):  # more than a socket holds
        manager.stopping("")
    manager.ready("up")
    manager.tick(lambda: "up")
    held = listener.heard()
    assert len(held) < 1_000
    assert set(held) == {"STOPPING=1\nSTATUS="}

    clock.now += 0.25
    manager.tick(lambda: "up")
    assert listener.heard() == ["READY=1\nWATCHDOG=1"]  # `systemctl start` waits for it
    clock.now += STATUS_INTERVAL
    manager.tick(lambda: "up")
    assert "STATUS=up" in listener.heard()[0]


def test_without_a_manager_nothing_is_looked_at(tmp_path: Path, manage: Manage) -> None:
    """Nor is anything wrong with one that is gone."""
    for environ in ({}, {"NOTIFY_SOCKET": str(tmp_path / "gone"), "WATCHDOG_USEC": "1"}):
        manager = manage(dict(environ))
        manager.ready("up")
        manager.tick(lambda: "up")
        manager.stopping("")

    def never() -> str:
        raise AssertionError("nobody asked")

    manage({}).tick(never)


def test_children_do_not_inherit_the_variables(listener: Listener, manage: Manage) -> None:
    """A variable that is removed from the environment cannot be inherited."""
    environ = {"NOTIFY_SOCKET": listener.path, "WATCHDOG_USEC": "1", "WATCHDOG_PID": "1", "A": "b"}
    manage(environ)

    assert environ == {"A": "b"}


def test_without_a_file_descriptor(listener: Listener, manage: Manage) -> None:
    """The watchdog is fed nevertheless: it would end an agent that serves its clients."""
    manager = manage({"NOTIFY_SOCKET": listener.path, "WATCHDOG_USEC": str(6 * US)})
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        manager.tick(lambda: "")
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert listener.heard() == ["WATCHDOG=1"]


def test_only_the_unit_s_variable_asks_for_the_marker_of_a_fresh_start(tmp_path: Path) -> None:
    marker = tmp_path / "fresh-start"
    Manager({"RUNTIME_DIRECTORY": str(tmp_path)}).mark_fresh_start()
    Manager({FRESH_START_FILE: str(tmp_path / "missing" / "file")}).mark_fresh_start()
    assert list(tmp_path.iterdir()) == []

    environ = {FRESH_START_FILE: str(marker)}
    Manager(environ).mark_fresh_start()
    assert (marker.exists(), environ) == (True, {})
