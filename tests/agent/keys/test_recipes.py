"""The recipes of `security.md`, while hosts boot, restart and are off. On virtual time."""

import random

import pytest

from discoagent.agent.keys.storage import KEY_RING
from discoagent.errors import NoInstance
from discoagent.model.cluster_key import ClusterKey
from tests.agent.virtual.keyed import (
    LONG,
    NEW,
    OLD,
    THIRD,
    accepted_by,
    alive_at,
    change_keys,
    cluster,
    have_joined,
    launch,
    reload_keys,
    rotate,
    unsynced_hosts,
    write_keys,
)
from tests.soak import in_soak

pytestmark = pytest.mark.thorough


@pytest.fixture
def hosts(monkeypatch):
    with unsynced_hosts(monkeypatch) as made:
        yield made


def restart(agent):
    agent.stop()
    agent.start()


def have_only(agents, key):
    return have_joined(agents, key) and all(accepted_by(it) == {key} for it in agents)


def readmit(agent, key):
    """Follow the recipe for a host that was off during a theft."""
    agent.stop()
    (agent.state_dir / KEY_RING).unlink(missing_ok=True)
    write_keys(agent, key)
    agent.start()


@pytest.mark.parametrize("restarts", [False, True])
def test_the_remedy_after_only_the_files_were_replaced(hosts, restarts):
    """The state directories still have OLD, and so has a host that was forgotten."""
    a, b, c = members = cluster(hosts, "abc", THIRD)
    rotate(hosts, a, THIRD, OLD)
    c.stop(leave=True)
    a.ask("forget", node="c")
    for agent in (a, b):
        reload_keys(agent, NEW)
        if restarts:
            restart(agent)
    hosts.wait(LONG)

    change_keys(hosts, a, "remove", OLD)
    change_keys(hosts, a, "use", NEW)
    write_keys(c, OLD, NEW)
    c.start()

    hosts.wait_until(lambda: have_only(members, NEW))
    with pytest.raises(NoInstance, match="no node has a key"):
        a.ask("change-keys", action="remove", key=ClusterKey(b"u" * 32).fingerprint)


def test_the_remedy_if_no_key_was_ever_installed(hosts):
    a, _ = members = cluster(hosts, "ab", OLD)
    for keys in ((OLD, NEW), (NEW, OLD), (NEW,)):
        for agent in members:
            reload_keys(agent, *keys)
        hosts.wait(LONG)

    with pytest.raises(NoInstance, match="no node has a key"):
        change_keys(hosts, a, "remove", OLD)
    change_keys(hosts, a, "use", NEW)
    members += cluster(hosts, "xy", OLD, NEW)
    for agent in members:
        restart(agent)
        hosts.wait(LONG)

    assert have_joined(members, NEW)


def test_the_removal_outlasts_the_replacement_of_files_to_which_the_key_was_appended(hosts):
    """So a ring must apply although it only names the file's key, as that of a thief does too."""
    a, _ = members = cluster(hosts, "ab", OLD)
    for agent in members:
        reload_keys(agent, OLD, NEW)
    change_keys(hosts, a, "use", NEW)
    change_keys(hosts, a, "remove", OLD)
    for agent in members:
        reload_keys(agent, NEW)

    members += cluster(hosts, "x", OLD, NEW)

    hosts.wait_until(lambda: have_only(members, NEW))


def steal(hosts, members):
    """Follow "After a theft" up to its first command."""
    for agent in members:
        reload_keys(agent, OLD, NEW)
    change_keys(hosts, members[0], "use", NEW, force=True)


@pytest.mark.parametrize("deletes_ring", [True, False])
def test_a_host_that_was_off_during_a_theft_passes_no_key_on_without_its_ring(hosts, deletes_ring):
    a, b, off, thief = cluster(hosts, "abhs", OLD)
    off.stop()
    steal(hosts, [a, b])
    change_keys(hosts, a, "remove", OLD, force=True)
    change_keys(hosts, thief, "install", THIRD)
    off.start()
    hosts.wait_until(lambda: THIRD in accepted_by(off))

    if deletes_ring:
        readmit(off, NEW)
    else:
        reload_keys(off, NEW)
    hosts.wait_until(lambda: "h" in alive_at(a))
    hosts.wait(LONG)

    assert all((accepted_by(it) == {NEW}) == deletes_ring for it in (a, b, off))


def test_a_restart_between_the_two_commands_after_a_theft_can_return_to_the_stolen_key(hosts):
    """The manual warns of it. The agent cannot tell this from a rollback that it has missed."""
    a, thief = cluster(hosts, "as", OLD)
    steal(hosts, [a])
    change_keys(hosts, thief, "install", THIRD)
    restart(a)

    hosts.wait_until(lambda: THIRD in accepted_by(a))  # it has listened with OLD for a moment


def test_a_host_that_missed_a_rollback_is_told_to_restart(hosts):
    a, b, frozen = members = cluster(hosts, "abc", OLD)
    change_keys(hosts, a, "install", NEW)
    change_keys(hosts, a, "use", NEW)
    hosts.network.cuts |= {frozenset((frozen.endpoint, it.endpoint)) for it in (a, b)}
    hosts.network.update_links()
    hosts.wait_until(lambda: "c" not in alive_at(a))
    hosts.wait(LONG)
    change_keys(hosts, a, "use", OLD)
    change_keys(hosts, a, "remove", NEW, force=True)
    hosts.network.cuts.clear()
    hosts.network.update_links()
    reload_keys(frozen, OLD)
    hosts.wait(4 * LONG)

    assert "c" not in alive_at(a)
    advice = [it[3] or "" for it in a.ask("examine")["diagnoses"]]
    assert any("restart an agent that is still locked out" in it for it in advice)
    restart(frozen)
    hosts.wait_until(lambda: have_only(members, OLD))


class Story:
    """Rotations and thefts by the manual. After each single step, a host may come or go.

    `template` is the key file of a new host. `key` is the one that the operator has put in use.
    """

    def __init__(self, hosts, seed):
        self.hosts, self.rng = hosts, random.Random(seed)
        self.key, self.template, self.removed = OLD, [OLD], set()
        self.members, self.off, self.thieves = cluster(hosts, "abc", OLD), [], []
        self.missed_theft = set()

    def new_key(self):
        return ClusterKey(self.rng.randbytes(32))

    def command(self, action, key, **options):
        change_keys(self.hosts, self.rng.choice(self.members), action, key, **options)

    def take_member(self):
        return self.members.pop(self.rng.randrange(len(self.members)))

    def settle(self):
        """Wait until all members list each other, listen with the key, and lack removed ones."""
        clean = [it for it in self.members if not accepted_by(it) & self.removed]

        def is_settled():
            assert not any(accepted_by(it) & self.removed for it in clean), "a removed key is back"
            return have_joined(self.members, self.key) and not any(
                accepted_by(it) & self.removed for it in self.members
            )

        self.hosts.wait_until(is_settled)
        self.hosts.wait(self.rng.choice((0.0, 0.0, LONG)))
        assert is_settled()

    def disturb(self):
        events = [self.restart_one, self.restart_all, lambda: None]
        events += [self.boot] * (len(self.members) < 5)
        events += [self.switch_off] * (len(self.members) > 2) + [self.switch_on] * len(self.off)
        self.rng.choice(events)()
        self.settle()

    def boot(self):
        for _ in range(self.rng.randint(1, 2)):
            self.members.append(launch(self.hosts, f"h{len(self.hosts.agents)}", *self.template))

    def restart_one(self):
        restart(self.rng.choice(self.members))

    def restart_all(self):
        for agent in self.members:
            restart(agent)
            self.hosts.wait(self.rng.choice((0.0, 3.0)))

    def switch_off(self):
        self.off.append(agent := self.take_member())
        agent.stop(leave=self.rng.random() < 0.5)

    def switch_on(self):
        """The host starts with the file that it had. Some time later it gets the present one."""
        agent = self.off.pop(self.rng.randrange(len(self.off)))
        agent.settings["join"] = tuple(it.endpoint for it in self.hosts.agents.values())
        agent.start()
        self.hosts.wait(self.rng.choice((0.0, LONG)))
        if agent in self.missed_theft:
            self.missed_theft.remove(agent)
            readmit(agent, self.key)
        # Another first line is a choice of that key, so the one in use comes first.
        reload_keys(agent, *sorted(self.template, key=lambda it: it != self.key))
        self.members.append(agent)

    def roll_out(self, *keys):
        """Give each running host this key file, one after another."""
        self.template = keys
        for agent in self.rng.sample(self.members, len(self.members)):
            if agent in self.members:
                reload_keys(agent, *keys)
                if self.rng.random() < 0.5:
                    self.disturb()

    def rotate(self, *, by_files):
        old, new = self.key, self.new_key()
        if by_files:
            self.roll_out(old, new)
        else:
            self.command("install", new)
            self.template = old, new
        self.disturb()
        self.command("use", new)
        self.key = new
        self.disturb()
        self.command("remove", old, force=True)  # some host may be off, or have been stolen
        self.removed.add(old)
        self.disturb()
        self.roll_out(new)

    def steal(self):
        self.thieves.append(thief := self.take_member())
        self.missed_theft.update(self.off)
        old, new, own = self.key, self.new_key(), self.new_key()
        for agent in self.members:
            reload_keys(agent, old, new)
        self.hosts.wait(1.0)
        self.command("use", new, force=True)
        change_keys(self.hosts, thief, "install", own)
        self.hosts.wait(self.rng.choice((0.0, LONG)))
        self.command("remove", old, force=True)
        self.key = new
        self.removed |= {old, own}
        self.settle()
        self.roll_out(new)

    def run(self, recipes):
        for _ in range(recipes):
            if len(self.members) > 2 and self.rng.random() < 0.3:
                self.steal()
            else:
                self.rotate(by_files=self.rng.random() < 0.7)
            self.disturb()
        while self.off:
            self.switch_on()
        self.settle()
        assert have_only(self.members, self.key)
        assert not any(self.key in accepted_by(it) for it in self.thieves)


@pytest.mark.parametrize("seed", [*range(2), *map(in_soak, range(2, 60))])
def test_no_recipe_splits_the_cluster_or_keeps_a_removed_key(hosts, seed):
    Story(hosts, seed).run(3)
