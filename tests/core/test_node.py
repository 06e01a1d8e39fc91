"""One node over its incarnations. For random sequences of them, see test_handover.py."""

import pytest

from discoagent.core.entry import Entry, Kind, ReplicaId
from discoagent.core.node import HANDOVER_SECONDS_MAX, Node
from tests.core.vocabulary import REGISTERED, A, entry, member

GRACE = 15.0
WEB = (Kind.SERVICE, "web")
DB = (Kind.SERVICE, "db")
E1, E2 = entry("1"), entry("2")
DB1 = entry("1", name="db")


def life(number: int) -> ReplicaId:
    """Return that incarnation of a."""
    return ReplicaId("a", number)


def node_with(*entries: Entry, settled: bool = True, boot: str = "") -> Node:
    """Return a node whose present incarnation has registered these entries."""
    node = Node(A)
    for it in (member(settled=settled, boot=boot), *entries):
        node.chain.put(it, REGISTERED)
    return node


def restarted(*entries: Entry, boot: str = "") -> Node:
    """Return a node that showed these entries, and whose next incarnation began at 100 s."""
    node = node_with(*entries, boot=boot)
    node.begin(life(2), 100.0, GRACE)
    return node


class TestShown:
    """Visible entries: the chain's, and held ones that the chain has not had."""

    def test_a_chain_s_own(self) -> None:
        """The member record is never shown."""
        node = node_with(E1, E2, DB1)

        assert sorted(node.groups()) == [DB, WEB]
        assert dict(node.group(WEB)) == {"1": E1, "2": E2}
        assert node.get(E1.key) == E1
        assert node.get(entry("9").key) is None
        assert (node.count(Kind.SERVICE), node.count(Kind.PRESENCE)) == (3, 0)
        assert node.shows(WEB)
        assert not node.shows((Kind.SERVICE, "x"))

    def test_held_ones_beside_it(self) -> None:
        """Of one service, some instances may be held and some registered again."""
        node = restarted(E1, DB1)
        node.chain.put(E2, REGISTERED)

        assert sorted(node.groups()) == [DB, WEB]
        assert dict(node.group(WEB)) == {"1": E1, "2": E2}
        assert (node.get(E1.key), node.get(DB1.key), node.get(entry("9").key)) == (E1, DB1, None)
        assert node.count(Kind.SERVICE) == 3
        assert node.shows(DB)
        assert not node.shows((Kind.SERVICE, "x"))

    def test_nothing_while_hidden(self) -> None:
        """A hidden node shows no entry of its chain."""
        node = node_with(E1)
        node.hidden = True

        assert node.groups() == []
        assert list(node.group(WEB)) == []
        assert node.get(E1.key) is None
        assert node.count(Kind.SERVICE) == 0
        assert not node.shows(WEB)


class TestHandover:
    """From one incarnation to the next."""

    def test_visible_entries_are_held(self) -> None:
        """The grace counts from the first handover since a settled incarnation."""
        node = restarted(E1)

        assert node.held == {WEB: {"1": E1}}
        assert (node.handed_over, node.held_until) == (100.0, 115.0)
        assert node.chain.replica == life(2)

        node.begin(life(3), 110.0, GRACE)

        assert node.held == {WEB: {"1": E1}}
        assert (node.handed_over, node.held_until) == (100.0, 115.0)

    def test_pages_extend_it(self) -> None:
        """Those of an incarnation that began within the grace."""
        node = restarted(E1)
        node.extend(112.0)
        assert node.held_until == 115.0
        node.extend(118.0)
        assert node.held_until == 118.0

        node.begin(life(3), 115.0, GRACE)
        node.extend(119.0)
        assert node.held_until == 119.0

        node.begin(life(4), 115.5, GRACE)
        node.extend(120.0)
        assert node.held_until == 119.0

    def test_an_endless_scan_does_not_extend_it_for_ever(self) -> None:
        node = restarted(E1)
        for until in range(104, 2_000, 3):
            node.extend(until)

        assert node.held_until == 100.0 + HANDOVER_SECONDS_MAX

    def test_nothing_shown_is_nothing_held(self) -> None:
        """No handover begins with nothing, nor with a node that is hidden."""
        node = restarted()

        assert (node.held, node.handed_over) == (None, None)

        hidden = node_with(E1)
        hidden.hidden = True
        hidden.begin(life(2), 100.0, GRACE)

        assert hidden.held is None

    def test_the_present_incarnation_s_entry_replaces_the_held_one(self) -> None:
        """A held entry is taken once; a service without entries is dropped."""
        node = restarted(E1, E2, DB1)

        assert node.take_held(E1.key) == E1
        assert node.take_held(E1.key) is None
        assert node.take_held(DB1.key) == DB1
        assert node.held == {WEB: {"2": E2}}
        assert node.take_held(entry("9").key) is None

        node.held = None

        assert node.take_held(E2.key) is None

    def test_settled_stands_in_the_chain(self) -> None:
        """A node without a record is not settled."""
        assert not Node(A).settled
        assert not node_with(settled=False).settled
        assert node_with().settled

    @pytest.mark.parametrize(
        ("former", "present", "rebooted"),
        [("x", "y", True), ("x", "x", False), ("", "y", False), ("x", "", False)],
    )
    def test_another_boot_ends_held_entries(
        self, former: str, present: str, *, rebooted: bool
    ) -> None:
        """This needs the boot ids of both incarnations."""
        node = restarted(E1, boot=former)

        assert not node.rebooted

        node.chain.put(member(settled=False, boot=present), REGISTERED)

        assert node.rebooted == rebooted

    def test_an_incarnation_without_a_record_hides_no_reboot(self) -> None:
        """The boot id is compared with the last known one."""
        node = restarted(E1, boot="x")
        node.begin(life(3), 101.0, GRACE)
        node.chain.put(member(settled=False, boot="y"), REGISTERED)

        assert node.rebooted


class TestCheck:
    """Checks notice a broken invariant."""

    def test_a_handover_as_it_should_be(self) -> None:
        """No error is raised."""
        node_with(E1).check()
        restarted(E1).check()

    @pytest.mark.parametrize("broken", ["held twice", "held beside settled", "empty group"])
    def test_broken_handovers(self, broken: str) -> None:
        """Each fault is detected by itself."""
        node = restarted(E1)
        match broken:
            case "held twice":
                node.chain.put(E1, REGISTERED)
            case "held beside settled":
                node.chain.put(member(), REGISTERED)
            case _:
                node.held = {WEB: {}}

        with pytest.raises(AssertionError):
            node.check()
