"""Deliberate bugs around the core: in connection attempts, and in the use of a state directory.

No random world detects them, because the simulator has neither sockets nor files.
"""

import errno
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from discoagent.agent.peers.seeds import Seeds
from discoagent.core.effects import DialOutcome
from discoagent.mesh import dialling
from discoagent.store.files import Files
from discoagent.store.names import Names
from tests.agent.peers import test_seeds
from tests.mesh.test_dialling import test_a_name_with_several_addresses as dialled
from tests.sim.mutation import Mutants, Story
from tests.store import test_identity
from tests.waiting import run_bounded

mutants = Mutants()

OPEN, MUTE, SILENT, REFUSED = (
    DialOutcome.OPEN,
    DialOutcome.MUTE,
    DialOutcome.SILENT,
    DialOutcome.REFUSED,
)


def a_name(found: str, outcome: DialOutcome) -> Story:
    """Return the story of a name with these addresses."""

    def story() -> None:
        with pytest.MonkeyPatch.context() as patch:
            run_bounded(dialled(patch, found, outcome))

    return story


def in_a_directory(test: Callable[[Path], None]) -> Story:
    """Return a test of a store as a story."""

    def story() -> None:
        with tempfile.TemporaryDirectory() as directory:
            test(Path(directory))

    return story


# ---- connection attempts


@mutants.caught_by(a_name("refuses answers", OPEN))
def the_first_address_is_enough(patch: pytest.MonkeyPatch) -> None:
    """Of a name only the first address is tried."""
    patch.setattr(dialling, "ADDRESSES_MAX", 1)


@mutants.caught_by(a_name("refuses silent", SILENT))
def one_address_that_refuses_is_enough(patch: pytest.MonkeyPatch) -> None:
    """A refusal at one address shows that no agent runs, even if another address is silent."""
    patch.setattr(dialling, "STRENGTH", (OPEN, MUTE, REFUSED, SILENT))


@mutants.caught_by(a_name("refuses mute", MUTE))
def a_process_that_sends_nothing_is_none(patch: pytest.MonkeyPatch) -> None:
    """A refusal counts more than a stopped process at another address."""
    patch.setattr(dialling, "STRENGTH", (OPEN, SILENT, REFUSED, MUTE))


@mutants.caught_by(a_name("unroutable refuses", REFUSED))
def an_address_without_a_route_is_silent(patch: pytest.MonkeyPatch) -> None:
    """A host without IPv6 takes each IPv6 address for a host that does not answer."""
    patch.setattr(dialling, "NO_WAY", {errno.ENETDOWN})


@mutants.caught_by(test_seeds.test_answers_of_peers_that_are_no_seeds_are_not_remembered)
def every_answer_is_remembered(patch: pytest.MonkeyPatch) -> None:
    """The names of all nodes that ever answered are stored."""

    def dial_lost(self: Seeds) -> None:
        answered = self._node_by_endpoint
        original(self)
        self._node_by_endpoint = answered

    original = Seeds._dial_unreached
    patch.setattr(Seeds, "_dial_unreached", dial_lost)


# ---- state directories


@mutants.caught_by(in_a_directory(test_identity.test_swapped_directories))
def the_state_of_another_name_is_removed(patch: pytest.MonkeyPatch) -> None:
    """A directory with the state of another node is emptied."""

    def set_other_aside(self: Names, _: Any) -> None:
        for each in self.files.path.parent.glob("agent.*"):
            each.unlink()

    patch.setattr(Names, "_set_other_aside", set_other_aside)


@mutants.caught_by(in_a_directory(test_identity.test_changes_in_the_ledger_come_along))
def the_ledger_stays_behind(patch: pytest.MonkeyPatch) -> None:
    """The database is set aside without the changes in the ledger."""
    patch.setattr(Files, "_with_ledger", lambda _, read: read)


@mutants.caught_by(in_a_directory(test_identity.test_the_number_of_other_names_is_limited))
def every_name_is_kept(patch: pytest.MonkeyPatch) -> None:
    """The states of all former names are preserved."""
    patch.setattr(Names, "_drop_oldest", lambda _: None)


def another_file_has_its_path() -> None:
    """A store whose file was replaced is not in place."""
    with tempfile.TemporaryDirectory() as directory:
        store = Files(Path(directory), lambda: 0)
        store.open()[0].close()
        assert store.in_place()
        store.path.rename(store.path.with_name("former"))
        store.path.touch()
        assert not store.in_place()


@mutants.caught_by(another_file_has_its_path)
def a_file_is_its_path(patch: pytest.MonkeyPatch) -> None:
    """A state directory is in place as long as a database has that path."""
    patch.setattr(Files, "in_place", lambda self: self.path.exists())


@pytest.mark.parametrize("name", mutants.params())
def test_a_mutant_is_caught(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The story that it breaks fails."""
    mutants.demand(name, monkeypatch)


def test_a_story_holds() -> None:
    """Without its bug."""
    another_file_has_its_path()
