"""The owner of a state: renamed nodes, swapped directories, directories removed in use."""

import logging
import shutil
import threading
from pathlib import Path

import pytest

from discoagent.agent.stored.persistence import NO_BOOT
from discoagent.agent.stored.rows import mark
from discoagent.store import files
from discoagent.store import store as module
from discoagent.store.rows import Identity, KnownPeer
from discoagent.store.store import Store
from tests.store.stores import PATIENCE, begun, opened, row
from tests.store.writer import US

RENAMED = Identity("z", US.cluster)
ELSEWHERE = Identity(US.node, "other")
PEER = KnownPeer("127.0.0.1:1", "b", 1)
BOOT = 77


def recalled(directory: Path, whose: Identity) -> list[str]:
    """Return the entries that a store has for this node."""
    store = opened(directory, whose)
    store.close()
    return [each.id for each in store.recalled.entries]


@pytest.mark.parametrize("other", [RENAMED, ELSEWHERE], ids=["node", "cluster"])
def test_a_renamed_node_finds_its_state_again(
    tmp_path: Path, other: Identity, caplog: pytest.LogCaptureFixture
) -> None:
    """The state of each name is set aside under that name, with a warning that has both."""
    store = begun(tmp_path, row("mine"))
    store.know_peers([PEER])
    store.close()

    renamed = begun(tmp_path, row("new"), whose=other)
    renamed.close()

    assert (renamed.recalled.entries, renamed.recalled.good) == ([], False)
    assert renamed.recalled.peers == ([PEER] if other is RENAMED else [])
    (warning,) = [it.message for it in caplog.records if it.levelno == logging.WARNING]
    assert f"node {US.node} of cluster {US.cluster}" in warning
    assert f"node {other.node} of cluster {other.cluster}" in warning
    for _ in range(2):
        assert recalled(tmp_path, US) == ["mine"]
        assert recalled(tmp_path, other) == ["new"]


def run_as(directory, whose, *names, boot=BOOT, is_host_name=True):
    """Store these entries, if any, instead of those that a start finds; return the latter."""
    store = opened(directory, whose, inherit_boot=boot if is_host_name else None)
    if names:
        life = module.StoredIncarnation(store.recalled.incarnation + 1, 7)
        store.begin(life, [mark(1, boot=boot), *map(row, names)], PATIENCE)
    store.close()
    return [it.id for it in store.recalled.entries if it.name == "web"]


@pytest.mark.parametrize(
    ("whose", "stored_boot", "is_host_name", "found"),
    [
        (RENAMED, BOOT, True, ["mine"]),
        (RENAMED, BOOT, False, []),
        (RENAMED, BOOT + 1, True, []),
        (RENAMED, None, True, []),
        (RENAMED, None, False, []),
        (RENAMED, NO_BOOT, True, []),
        (ELSEWHERE, BOOT, True, []),
    ],
    ids=["renamed", "setting", "other boot", "no boot", "neither", "after a leave", "cluster"],
)
def test_only_a_host_that_was_renamed_in_this_boot_keeps_its_entries(
    tmp_path, whose, stored_boot, is_host_name, found
):
    """Also if the first start under the new name ends while it waits for the network."""
    run_as(tmp_path, US, "mine", boot=stored_boot)
    (tmp_path / files.NODE_KEY).write_text("key")

    for _ in range(2):
        assert run_as(tmp_path, whose, is_host_name=is_host_name) == found
    assert not (tmp_path / files.NODE_KEY).exists()


@pytest.mark.parametrize("first_boot", [BOOT, BOOT - 1])
def test_a_former_host_name_returns_with_its_key_and_the_latest_entries(tmp_path, first_boot):
    store = begun(tmp_path / "first", mark(1, boot=first_boot))
    store.keep({row("in the ledger").key: row("in the ledger")}, 2)
    assert store.write_ahead() == 0
    directory = shutil.copytree(tmp_path / "first", tmp_path / "killed")
    store.close()
    (directory / files.NODE_KEY).write_text("key")

    assert run_as(directory, RENAMED, "later") == ["in the ledger"] * (first_boot == BOOT)

    for _ in range(2):
        assert run_as(directory, US) == ["later"]
    assert (directory / files.NODE_KEY).read_text() == "key"


def test_a_node_setting_that_is_taken_back_costs_no_entry(tmp_path):
    """Its state is the latest, but it began empty."""
    run_as(tmp_path, US, "mine")
    run_as(tmp_path, RENAMED, "tried", is_host_name=False)

    assert run_as(tmp_path, US) == ["mine"]


def test_changes_in_the_ledger_come_along(tmp_path: Path) -> None:
    """The file of a killed agent lacks its last changes."""
    store = begun(tmp_path)
    store.keep({row("late").key: row("late")}, 1)
    assert store.write_ahead() == 0
    shutil.copytree(tmp_path, tmp_path / "killed")
    store.close()

    assert recalled(tmp_path / "killed", RENAMED) == []
    assert recalled(tmp_path / "killed", US) == ["late"]


def test_swapped_directories(tmp_path: Path) -> None:
    """Each agent begins with nothing, and has all again once the mistake is mended."""
    one, two = tmp_path / "1", tmp_path / "2"
    begun(one, row("of a")).close()
    begun(two, row("of z"), whose=RENAMED).close()

    assert recalled(one, RENAMED) == recalled(two, US) == []
    assert recalled(one, US) == ["of a"]
    assert recalled(two, RENAMED) == ["of z"]


def test_the_number_of_other_names_is_limited(tmp_path: Path) -> None:
    """A container has another name at each start: the latest few remain."""
    names = [Identity(f"n{number}", "test") for number in range(files.OTHERS_KEPT + 3)]
    for whose in names:
        begun(tmp_path, row(whose.node), whose=whose).close()
        (tmp_path / files.NODE_KEY).write_text(whose.node)

    aside = {each.name for each in tmp_path.glob("@test/@*")}
    assert aside == {f"@{each.node}" for each in names[2:-1]}
    keys = {each.name: each.read_text() for each in tmp_path.glob("@test/*.key")}
    assert keys == {f"{each.node}.key": each.node for each in names[2:-1]}


@pytest.mark.parametrize("replaced", [False, True], ids=["removed", "replaced"])
def test_a_directory_that_is_removed_in_use_is_made_again(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    replaced: bool,
) -> None:
    """The store warns, and asks for all entries; a kill takes none of them."""
    monkeypatch.setattr(module, "LOOK_SECONDS", 0.01)
    returned = threading.Event()
    directory = tmp_path / "state"
    store = Store(directory, US, wall_ms=lambda: 0, on_returned=returned.set)
    store.begin(module.StoredIncarnation(1, 0), [row("old")], PATIENCE)
    shutil.rmtree(directory)
    if replaced:
        begun(directory, row("of another"), whose=RENAMED).close()

    assert returned.wait(PATIENCE)
    store.replace_entries([row("old")])
    assert store.flush(PATIENCE)
    store.keep({row("new").key: row("new")}, 2)
    assert store.write_ahead() == 0
    shutil.copytree(directory, tmp_path / "killed")
    store.close()

    assert any("was removed or replaced" in it.message for it in caplog.records)
    assert recalled(tmp_path / "killed", US) == ["old", "new"]
