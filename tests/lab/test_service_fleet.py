"""Three hosts under three systemds: what restarts and upgrades look like elsewhere."""

import contextlib
import shlex
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from discoagent import __version__
from discoagent.client.choice import WatchedInstances
from tests.agent.restarting import Witness, mark_by, told
from tests.lab.documented import block
from tests.lab.fleet import SOCKET, Fleet, fleet
from tests.lab.installed import another_build, python
from tests.lab.waiting import DEADLINE, until
from tests.manual.documents import BLOCK, MANUAL

RESTART = ("systemctl", "restart", "discoagent")
NEWER = "99.0"
CHANGES = (  # of a build that knows more: a feature, and an extension of every message
    ("__init__.py", f'__version__ = "{__version__}"', f'__version__ = "{NEWER}"'),
    ("core/entry.py", "features: tuple[str, ...] = ()", 'features: tuple[str, ...] = ("later",)'),
    (
        "core/messages.py",
        "features: tuple[str, ...] = ()",
        'features: tuple[str, ...] = ("later",)',
    ),
    ("wire/codec.py", "*fields, dict(ext", '*fields, dict({99: b"later"} | ext'),
)
KILL = ("systemctl", "kill", "--signal=KILL", "discoagent")


def make_newer(package: Path) -> None:
    """Make a later build of the package."""
    for file, before, after in CHANGES:
        text = (package / file).read_text(encoding="utf-8")
        assert text.count(before) == 1, file
        (package / file).write_text(text.replace(before, after), encoding="utf-8")


@contextlib.contextmanager
def witnesses(hosts: Fleet) -> Iterator[list[Witness]]:
    """Watch everything on every host."""
    with contextlib.ExitStack() as stack:
        yield [stack.enter_context(Witness(str(it.path(SOCKET)))) for it in hosts.hosts]


def restart(hosts: Fleet, number: int, *command: str) -> None:
    """End an agent by a command, and wait until systemd has another one that is ready."""
    host = hosts.hosts[number]
    before = host.property("MainPID")
    host.check(*command)
    until(lambda: host.property("MainPID") not in (before, "0"), "another agent")
    until(lambda: host.property("ActiveState") == "active", "it to be ready")


def nothing_was_seen(hosts: Fleet, seen: list[Witness], mark: str) -> None:
    """Demand that no host saw an event since the last mark, but this one."""
    mark_by(hosts.discos[0], mark)
    for witness in seen:
        assert told(witness.until("added", mark)) == []
        witness.events.clear()


def restarts_are_no_event(rounds: int, *, each: int, wrapped: int) -> None:
    """Restart and kill the agents in turn, and assert that no watcher gets an event."""
    with fleet(3) as hosts:
        total = hosts.start_services(each, wrapped)
        with witnesses(hosts) as seen:
            for round_ in range(rounds):
                for number in range(3):
                    restart(hosts, number, *RESTART)
                    restart(hosts, number, *KILL)
                nothing_was_seen(hosts, seen, f"round-{round_}")
        assert [len(disco.list()) for disco in hosts.discos] == [total + rounds] * 3


@pytest.mark.release_only
@pytest.mark.lab
def test_restarts_are_no_event() -> None:
    """Services of every kind."""
    restarts_are_no_event(1, each=3, wrapped=1)


@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_twenty_restarts_each_way_are_no_event() -> None:
    """200 services."""
    restarts_are_no_event(20, each=20, wrapped=7)


@pytest.mark.soak
@pytest.mark.timeout(300)
def test_a_hang_and_deaths_at_once_are_no_event() -> None:
    """As long as the watchdog of the unit takes; all agents together; and one again and again."""
    with fleet(3) as hosts, ThreadPoolExecutor(3) as pool:
        hosts.start_services(each=10, wrapped=3)
        with witnesses(hosts) as seen:
            restart(hosts, 1, "systemctl", "kill", "--signal=STOP", "discoagent")
            nothing_was_seen(hosts, seen, "hung")
            for again in range(3):
                list(pool.map(lambda number: restart(hosts, number, *KILL), range(3)))
                nothing_was_seen(hosts, seen, f"at-once-{again}")
            for _ in range(6):
                restart(hosts, 2, *KILL)
            nothing_was_seen(hosts, seen, "again")


@pytest.mark.release_only
@pytest.mark.lab
def test_an_upgrade_is_no_event(tmp_path: Path) -> None:
    """To a build whose wire knows one feature more, host by host."""
    package = another_build(tmp_path)
    with fleet(3, package=package) as hosts:
        hosts.start_services(each=2, wrapped=1)
        make_newer(package)
        with witnesses(hosts) as seen:
            for number in range(3):
                restart(hosts, number, *RESTART)
            nothing_was_seen(hosts, seen, "over")

        def versions() -> set[str]:
            return {member.version for disco in hosts.discos for member in disco.members()}

        until(lambda: versions() == {NEWER}, "all to know what the others are")


@pytest.mark.release_only
@pytest.mark.parametrize(
    "startup",
    [
        pytest.param(3, marks=pytest.mark.lab),
        pytest.param(45, marks=[pytest.mark.soak, pytest.mark.timeout(600)]),
    ],
)
def test_the_rolling_deployment_of_the_guide(startup: int) -> None:
    """The new version listens only after `startup` seconds. Two instances are always usable."""
    guide = MANUAL / "services.md"
    unit = next(it[2] for it in BLOCK.finditer(guide.read_text()) if "ExecStart=" in it[2])
    server = "/usr/local/sbin/python3"  # first in the PATH of the unit
    with fleet(3) as hosts:
        disco, logins = hosts.discos[0], ""
        for number, host in enumerate(hosts.hosts, 1):
            host.write("/etc/systemd/system/web.service", unit)
            host.write(server, f'#!/bin/sh\nsleep $(cat /run/startup)\nexec {python()} "$@"\n')
            host.path(server).chmod(0o755)
            host.write("/run/startup", "0")
            host.check("systemctl", "start", "web")
            login = shlex.join(host.command("env", "PATH=/usr/local/bin:/usr/bin", "sh", "-c"))
            logins += f'root@h{number}) shift; {login} "$*";; '
        until(lambda: len(disco.list("web")) == 3, "the old version")
        old = {it.registered_at for it in disco.list("web")}
        for host in hosts.hosts:
            host.write("/run/startup", str(startup))
        script = f"ssh() {{ shift; case $1 in {logins} esac; }}\n"
        script += block(guide, "Deploy host by host").replace(" turn ", " turn --settle 1s ")

        seen, usable = WatchedInstances(), []
        with disco.watch("web") as watch:
            while not seen.synced:
                seen.apply(next(watch))
            subprocess.run(["sh", "-c", script], check=True, timeout=3 * (DEADLINE + startup))
            while sum(it.registered_at not in old for it in seen.usable()) < 3:
                seen.apply(next(watch))
                usable.append(len(seen.usable()))

    assert min(usable) == 2, usable
