"""A renamed host continues its state, and a copy of it does not."""

import asyncio
import errno
import shutil
from pathlib import Path
from types import SimpleNamespace
from typing import NamedTuple

import pytest

from discoagent.agent.host import credentials
from discoagent.agent.stored import rows
from discoagent.agent.supervisor import Supervisor
from discoagent.config.config import Config
from discoagent.core.digest import name_hash
from discoagent.store.rows import StoredIncarnation
from tests.agent.harness import scratch_directory
from tests.agent.recovery.test_renaming import listed, running

pytestmark = pytest.mark.thorough

PERMANENT, RANDOM, SET = "0", "1", "3"


class Interface(NamedTuple):
    address: str
    origin: str = PERMANENT
    folders: tuple[str, ...] = ("device",)
    iflink: int | None = None


def card(number):
    return Interface(f"52:54:00:00:00:0{number}")


def random_card(number, origin=RANDOM):
    return Interface(f"f2:00:00:00:00:0{number}", origin)


def bonded(number):
    return Interface(f"3c:ec:ef:00:00:0{number}", SET)


def veth(number, *folders):
    return Interface(f"00:16:3e:00:00:0{number}", SET, folders, iflink=99)


def plug(net, interfaces):
    """Write a directory like /sys/class/net."""
    shutil.rmtree(net, ignore_errors=True)
    loopback, tunnel = Interface("00:00:00:00:00:00", folders=()), Interface("00", "0", (), 0)
    for index, it in enumerate((loopback, tunnel, *interfaces), 1):
        path = net / f"if{index}"
        for folder in ("", *it.folders):
            (path / folder).mkdir(parents=True)
        iflink = index if it.iflink is None else it.iflink
        files = {"address": it.address, "addr_assign_type": it.origin}
        for name, text in (files | {"ifindex": index, "iflink": iflink}).items():
            (path / name).write_text(f"{text}\n")
    (net / "bonding_masters").write_text("\n")


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Return a function that opens and marks a store as an agent does; True: it had a state."""
    monkeypatch.setattr(credentials, "MACHINE_ID", tmp_path / "id")
    monkeypatch.setattr(credentials, "NETWORK_INTERFACES", tmp_path / "net")

    async def open_store(name):
        agent = SimpleNamespace(
            config=Config(name), _clock=SimpleNamespace(wall_ms=int), _written=id, _synced=int
        )
        return Supervisor._open_store(agent, SimpleNamespace(path=tmp_path / "state"))

    def start(name, interfaces, *, machine_id="m", boot=None, stored=None):
        plug(tmp_path / "net", interfaces)
        (tmp_path / "id").write_text(machine_id and f"{machine_id}\n")
        monkeypatch.setattr(credentials, "boot_id", lambda: boot or name)
        rows.this_machine.cache_clear()
        store = asyncio.run(open_store(name))
        if stored is None:
            found = rows.this_machine()
            stored = {"machine": found}  # as 0.20.0 has it
            if isinstance(found, tuple):
                stored = dict(zip(("machine", "hardware"), found, strict=True))
        mark = rows.mark(1, boot=name_hash(boot or name), **stored)
        store.begin(StoredIncarnation(len(name), 0), [mark], 10)
        store.close()
        return bool(store.recalled.entries)

    yield start
    rows.this_machine.cache_clear()


RENAMED = {
    "other order": ([card(1), card(2)], [card(2), card(1)]),
    "one more card": ([card(1)], [card(1), card(2)]),
    "one card fewer": ([card(1), card(2)], [card(2)]),
    "random by the kernel": ([card(1), random_card(1)], [card(1), random_card(2)]),
    "random by a program": ([card(1), random_card(1, SET)], [card(1), random_card(2, SET)]),
    "a host of containers": ([card(1), veth(1)], [card(1), veth(2)]),
    "a system container": ([veth(1)], [veth(1)]),
    "nested containers": ([veth(1), veth(2, "brport")], [veth(1), veth(3, "brport")]),
    "no network": ([], []),
}
COPIED = {
    "a virtual machine": ([card(1)], [card(2)]),
    "one shared address": ([card(1), card(2)], [card(1), card(3)]),
    "a shared address and a bond": ([card(1), bonded(2)], [card(1), bonded(3)]),
    "only random addresses": ([random_card(1)], [random_card(2)]),
    "a system container": ([veth(1)], [veth(2)]),
    "a bridged container": ([veth(1, "brport")], [veth(2, "brport")]),
}


@pytest.mark.parametrize("case", RENAMED)
def test_a_renamed_host_continues_after_a_reboot(start, case):
    before, after = RENAMED[case]
    start("a", before)

    assert start("bb", after)


@pytest.mark.parametrize("boot", [None, "shared"])
@pytest.mark.parametrize("case", COPIED)
def test_a_copy_begins_empty(start, case, boot):
    original, copy = COPIED[case]
    start("a", original, boot=boot)

    assert not start("bb", copy, boot=boot)
    assert start("a", original)


def test_an_image_that_was_made_without_a_network_is_not_every_host(start):
    start("a", [])

    assert not start("bb", [card(1)])


@pytest.mark.parametrize(("boot", "continues"), [(None, False), ("same", True)])
def test_a_new_machine_id_is_another_host_only_after_a_reboot(start, boot, continues):
    start("a", [card(1)], boot=boot)

    assert start("bb", [card(1)], machine_id="new", boot=boot) == continues


def test_the_veth_of_an_applications_container_does_not_count(start):
    start("a", [veth(1)], machine_id="")

    assert start("bb", [veth(2)], machine_id="")


@pytest.mark.parametrize(("number", "continues"), [(1, True), (2, False)])
def test_the_hash_of_0_20_still_matches(start, number, continues):
    start("a", [], stored={"machine": name_hash("52:54:00:00:00:01f2:00:00:00:00:01m")})

    assert start("bb", [card(number), random_card(1), veth(1)]) == continues


@pytest.mark.parametrize("name", ["id", "address"])
def test_an_unreadable_file_is_not_an_absent_one(start, monkeypatch, name):
    def failing(path, *arguments, read=Path.read_text, **options):
        if path.name == name:
            raise OSError(errno.EIO, "Input/output error")
        return read(path, *arguments, **options)

    monkeypatch.setattr(Path, "read_text", failing)
    start("a", [card(1)], machine_id="original" if name == "id" else "m")

    assert not start("bb", [card(1 if name == "id" else 2)])


def test_real_agents_in_a_system_container_and_its_copy():
    with scratch_directory() as directory:
        plug(directory / "net", [veth(1)])
        with running(directory, "db", "first", "image") as disco:
            disco.register("primary", port=1, static=True)
        plug(directory / "net", [veth(1), veth(2)])
        with running(directory, "renamed", "second", "image") as disco:
            assert list(listed(disco)) == ["primary"]
        plug(directory / "net", [veth(3)])
        with running(directory, "copy", "third", "image") as disco:
            assert listed(disco) == {}
