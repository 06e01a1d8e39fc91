"""`forget --unless-listed`, with whole agents on virtual time."""

import random
from contextlib import suppress

import pytest

from discoagent.agent.peers.peers import Peers
from discoagent.cli.commands.inventory import (
    Listing,
    NoPeerError,
    UnsoundListingError,
    forget_unlisted,
)
from discoagent.client import calls
from discoagent.core.effects import DialOutcome
from discoagent.core.entry import Kind
from discoagent.core.membership import Membership
from discoagent.core.peer import PRESENT
from discoagent.errors import NoInstance
from tests.agent.traffic.ruled import Site
from tests.agent.virtual.agents import virtual_hosts
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

UNTIL_DOWN = 25.0  # seconds


class Client:
    """The part of `Disco` that the command uses. `before_forget` runs in its last gap."""

    def __init__(self, agent, before_forget):
        self._agent, self._before_forget = agent, before_forget

    def _ask(self, call):
        body = self._agent.ask(call.operation, **call.arguments)
        self.partial = body.get("partial", False)
        return call.read([], body)

    def traffic(self):
        return self._ask(calls.traffic(None))

    def members(self):
        return self._ask(calls.members())

    def forget(self, node, *, if_absent):
        self._before_forget()
        return self._ask(calls.forget(node, if_absent))


class Group(Site):
    """Each host has a service of its own. `serving` has the hosts whose service runs."""

    def __init__(self, hosts, monkeypatch):
        super().__init__(hosts)
        self.serving, self.listings = set(), 0

        async def try_port(peers, attempt):
            is_open = attempt.endpoint in {self[it].endpoint for it in self.serving}
            is_cut = hosts.network.is_cut(peers._replica.endpoint, attempt.endpoint)
            outcome = DialOutcome.OPEN if is_open and not is_cut else DialOutcome.REFUSED
            peers._replica.port_tried(attempt, outcome, peers._driver.now())

        monkeypatch.setattr(Peers, "_try_port", try_port)
        for node in "abcd":
            self.launch(node)
        self.wait(5.0)

    def launch(self, node):
        seeds = tuple(it.endpoint for it in self.hosts.running())
        self.hosts.add(node).settings["join"] = seeds
        self.switch_on(node)
        self.register(node, f"on-{node}")

    def switch_on(self, node):
        self.serving.add(node)
        self[node].start()

    def switch_off(self, node):
        self.serving.discard(node)
        self[node].kill()

    def cut(self, these, those):
        self.hosts.network.cuts = {
            frozenset((self[one].endpoint, self[other].endpoint))
            for one in these
            for other in those
        }
        self.hosts.network.update_links()

    def take_turn(self, node):
        keep = {f"on-{node}": 0}
        self.hosts.wait_until(lambda: not self[node].ask("take-turn", keep=keep)["waiting"])

    def known_at(self, node):
        return "".join(it["node"] for it in self[node].ask("members")["members"])

    def turns(self, on):
        return [it["node"] for it in self[on].ask("traffic")["rules"] if it["action"] == "turn"]

    def prune(self, on, listed, *, meanwhile=list, before_forget=list, dry_run=False):
        """Run the command; return the nodes that it names."""

        def list_hosts():
            self.listings += 1
            meanwhile()
            return " ".join(listed).encode()

        client = Client(self[on], before_forget)
        found = [it["node"] for it in forget_unlisted(client, list_hosts, dry_run=dry_run)]
        self.wait(2.0)
        return found


@pytest.fixture
def group(monkeypatch):
    with virtual_hosts(monkeypatch) as hosts:
        yield Group(hosts, monkeypatch)


@pytest.fixture
def lost(group):
    """`d` has lost power during its turn."""
    group.take_turn("d")
    group.switch_off("d")
    group.wait(UNTIL_DOWN)
    return group


@pytest.mark.parametrize(
    ("output", "node", "is_listed"),
    [
        (b"\xef\xbb\xbfWeb-1\r\nweb-2\t", "wEB-1", True),
        (b"a\n\xef\xbb\xbfb\n", "b", True),
        (b"a\xef\xbb\xbfb", "a", True),
        (b"a\n" + "b\r\n".encode("utf-16"), "b", True),
        (b"a.example", "a", True),
        (b"a.example.", "a.example", True),
        (b"a", "a.example.org", True),
        (b"a-1 a.fra a0", "a", True),
        (b"a.fra", "a.ams", False),
        (b"web-10 web", "web-1", False),
        (b'["a", "b"] \xff\0', "a", False),
        (b"* $(a) .", "a", False),
        (b"", "a", False),
    ],
)
def test_only_names_count(output, node, is_listed):
    assert (node in Listing(output)) == is_listed


def test_an_unlisted_node_is_forgotten_everywhere_and_its_turn_ends(lost):
    assert lost.prune("a", "abc", dry_run=True) == ["d"]
    assert (lost.known_at("a"), lost.turns("a")) == ("abcd", ["d"])

    assert lost.prune("a", "abc") == ["d"]

    assert [(lost.known_at(it), lost.turns(it)) for it in "abc"] == [("abc", [])] * 3


def test_a_listed_node_keeps_its_turn_and_stays_down(lost):
    assert lost.prune("a", "abcd") == []
    assert (lost.known_at("b"), lost.turns("b")) == ("abcd", ["d"])


def test_a_node_that_has_left_is_forgotten(group):
    group["d"].stop(leave=True)
    group.wait(1.0)

    assert group.prune("a", "abc") == ["d"]


def test_another_host_may_be_faster(lost):
    assert lost.prune("a", "abc", before_forget=lambda: lost.prune("b", "abc")) == []
    assert [(lost.known_at(it), lost.turns(it)) for it in "abc"] == [("abc", [])] * 3


def test_a_host_that_never_knew_the_holder_ends_its_turn(lost):
    lost.launch("e")
    lost.wait(5.0)
    assert lost.known_at("e") == "abce"

    assert lost.prune("e", "abce") == ["d"]
    assert (lost.known_at("a"), lost.turns("a")) == ("abce", [])


def test_without_a_candidate_only_a_dry_run_asks_the_inventory(group):
    assert (group.prune("a", ""), group.listings) == ([], 0)
    with pytest.raises(UnsoundListingError):
        group.prune("a", "", dry_run=True)


def test_an_omitted_alive_node_is_named(lost):
    with pytest.raises(UnsoundListingError, match=r"omits the alive c$"):
        lost.prune("a", "ab")
    assert lost.known_at("a") == "abcd"


def test_a_host_that_starts_meanwhile_need_not_be_listed(lost):
    assert lost.prune("a", "abc", meanwhile=lambda: (lost.launch("e"), lost.wait(3.0))) == ["d"]


@pytest.mark.parametrize("gap", ["meanwhile", "before_forget"])
@pytest.mark.parametrize("stays", [True, False])
def test_a_node_that_returns_meanwhile_is_spared(lost, gap, stays):
    def come_back():
        lost.switch_on("d")
        lost.wait(3.0)
        if not stays:
            lost.switch_off("d")
            lost.wait(UNTIL_DOWN)

    assert lost.prune("a", "abc", **{gap: come_back}) == []
    assert (lost.known_at("b"), lost.turns("b")) == ("abcd", ["d"])


def test_kept_instances_stay_also_if_only_a_peer_reaches_them(group):
    group.cut("a", "d")
    group["d"].kill()
    group.wait(UNTIL_DOWN)

    assert group.prune("b", "abc", dry_run=True) == group.prune("b", "abc") == []
    assert group.prune("a", "abc") == ["d"]
    assert len(group["b"].rows("list", services=["on-d"])) == 1

    with pytest.raises(NoInstance, match="the peers were asked"):
        group["a"].ask("forget", node="d")
    group.hosts.wait_until(lambda: group.known_at("b") == "abc")


def test_a_host_without_an_alive_peer_forgets_nothing(group):
    group.cut("a", "bcd")
    group.wait(UNTIL_DOWN)

    with pytest.raises(NoPeerError, match="no alive peer"):
        group.prune("a", "a")
    group["a"].stop()
    group["a"].start()
    with pytest.raises(NoPeerError, match="not ready"):
        group.prune("a", "a")
    assert group.listings == 0


def test_forget_reaches_the_peers_after_a_restart_of_the_local_agent(lost):
    lost["a"].stop()
    lost["a"].start()
    lost.wait(5.0)
    assert (lost.known_at("a"), lost.known_at("b")) == ("abc", "abcd")

    assert lost["a"].ask("forget", node="d") == {"node": "d", "state": "down"}

    lost.hosts.wait_until(lambda: lost.known_at("b") == "abc")
    lost.switch_on("d")
    lost.hosts.wait_until(lambda: {lost.known_at(it) for it in "abcd"} == {"abcd"})


def test_peers_ignore_the_request_for_a_node_that_is_alive(group):
    group.cut("a", "d")
    group.launch("e")
    group.cut("e", "abcd")
    group["e"].stop()
    group["e"].start()
    group["e"].ask("forget", node="d")
    group.cut("", "")

    for _ in range(20):
        group.wait(1.0)
        assert len(group["b"].rows("list", services=["on-d"])) == 1


class Story:
    """Hosts fail, return and are cut off, also while an unreliable inventory answers."""

    def __init__(self, group, seed):
        self.group, self.rng = group, random.Random(seed)
        self.operator = None

    def running(self):
        return [it.node for it in self.group.hosts.running()]

    def disturb(self):
        group, rng, nodes = self.group, self.rng, list(self.group.hosts.agents)
        others = [it for it in self.running() if it != self.operator]
        stopped = [it for it in nodes if not group[it].is_running]
        match rng.choice(["off", "crash", "leave", "on", "on", "new", "cut", "cut", "heal"]):
            case "off" if len(others) > 2:
                group.switch_off(rng.choice(others))
            case "crash" if len(others) > 2:
                group[rng.choice(others)].kill()
            case "leave" if len(others) > 2:
                group[rng.choice(others)].stop(leave=True)
            case "on" if stopped:
                group.switch_on(rng.choice(stopped))
            case "new" if len(nodes) < 7:
                group.launch(f"h{len(nodes)}")
            case "cut":
                rng.shuffle(nodes)
                group.cut(nodes[:2], nodes[2 : rng.choice((3, 4, None))])
            case "heal":
                group.cut("", "")
        group.wait(rng.choice((0.0, 1.0, 6.0, UNTIL_DOWN)))

    def listing(self):
        nodes, rng = list(self.group.hosts.agents), self.rng
        members = self.group[self.operator].ask("members")["members"]
        alive = [it["node"] for it in members if it["state"] == "alive"]
        huge = [*alive, *(f"i-{it:x}" for it in range(20_000))]
        wrong = [it["address"] for it in members]
        return rng.choice([alive, alive, huge, wrong, [], rng.sample(nodes, len(nodes) - 1)])

    def step(self):
        self.disturb()
        self.operator = self.rng.choice(self.running())
        gaps = {
            it: self.disturb for it in ("meanwhile", "before_forget") if self.rng.random() < 0.4
        }
        with suppress(UnsoundListingError, NoPeerError):
            self.group.prune(self.operator, self.listing(), **gaps)
        self.operator = None


@pytest.mark.parametrize("seed", [*range(4), *map(in_soak, range(4, 200))])
def test_no_listing_removes_an_instance_or_a_present_node(group, monkeypatch, seed):
    harmed, forget = [], Membership.forget

    def observed(members, peer, *arguments):
        if peer.state in PRESENT or peer.node.count(Kind.SERVICE):
            harmed.append((members.id.node, peer.replica.node, peer.state))
        return forget(members, peer, *arguments)

    monkeypatch.setattr(Membership, "forget", observed)
    story = Story(group, seed)
    for _ in range(12):
        story.step()
    group.cut("", "")
    group.serving &= set(story.running())
    group.wait(2 * UNTIL_DOWN)
    for node in story.running():
        with suppress(NoPeerError):
            group.prune(node, story.running())

    assert harmed == []
    assert {group.known_at(it) for it in story.running()} == {"".join(sorted(story.running()))}
