"""No rule and no member follows a host to another cluster, and no rule is lost without a move.

Both clusters have the default name. These are whole agents on virtual time.
"""

import random

import pytest

from discoagent.agent.stored.cluster_mark import ClusterMark
from discoagent.model.cluster_key import ClusterKey
from discoagent.model.instance import Instance, ServiceEvent
from tests.agent.traffic.ruled import Site
from tests.agent.virtual.agents import virtual_hosts
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

SETTLE = 6.0


class Cluster:
    """Two seeds that never move, of which `join` names one. `paused` are the rules' services."""

    def __init__(self, world, name):
        self.key, self.paused = world.new_key(), set()
        self.seeds = [world.hosts.add(f"{name}-{it}") for it in (1, 2)]
        self.join = (self.seeds[0].endpoint,)
        self.hosts = [*self.seeds, *(world.hosts.add(f"{name}-{it}") for it in "ab")]
        self.ever = {it.node for it in self.hosts}

    def replace_join(self):
        self.seeds.reverse()
        self.join = (self.seeds[0].endpoint,)


class World(Site):
    """Staging has paused `web`, and production `db`."""

    def __init__(self, hosts, seed=0):
        super().__init__(hosts)
        self.rng = random.Random(seed)
        self.clusters = self.staging, self.production = Cluster(self, "s"), Cluster(self, "p")
        for cluster in self.clusters:
            for host in cluster.hosts:
                self.configure(host, cluster.key, cluster.join)
                host.start()
        self.wait(SETTLE)
        self.pause(self.staging, "web")
        self.pause(self.production, "db")

    def new_key(self):
        return ClusterKey(self.rng.randbytes(32))

    def configure(self, host, key, join):
        file = self.hosts.directory / f"{host.node}.key"
        file.touch(0o600)
        file.write_text(key.to_text() if key else "")
        host.settings = {"key_file": str(file) if key else None, "join": join}

    def pause(self, cluster, service):
        self.change("pause", service, on=cluster.seeds[0].node, force=True, in_advance=True)
        cluster.paused.add(service)

    def check(self):
        self.wait(SETTLE)
        for cluster in self.clusters:
            for host in cluster.hosts:
                members = {it["node"]: it["state"] for it in host.ask("members")["members"]}
                assert paused(host) == cluster.paused, host.node
                assert members.keys() <= cluster.ever, host.node
                assert {members.get(it.node) for it in cluster.hosts} == {"alive"}, host.node

    # ---- steps

    def apply(self, host, key, join, how=None):
        """Return the services that it has paused before a peer can tell it anything."""
        self.configure(host, key, join)
        return (how or self.rng.choice(WAYS))(host)

    def move(self, host, source, target, how=None):
        source.hosts.remove(host)
        target.hosts.append(host)
        target.ever.add(host.node)
        assert self.apply(host, target.key, target.join, how) <= target.paused

    def update_all(self, cluster):
        for host in self.rng.sample(cluster.hosts, len(cluster.hosts)):
            assert self.apply(host, cluster.key, cluster.join) == cluster.paused

    def step(self):
        cluster, other = self.rng.sample(self.clusters, 2)
        movable = [it for it in cluster.hosts if it not in cluster.seeds]
        host = self.rng.choice(movable or cluster.hosts)
        match self.rng.choice(("move", "move", "key", "join", "wrong key", "late", "rule")):
            case "move" if movable:
                self.move(host, cluster, other)
            case "key":
                cluster.key = self.new_key()
                self.update_all(cluster)
            case "join":
                cluster.replace_join()
                self.update_all(cluster)
            case "wrong key":
                for key in (self.new_key(), cluster.key):
                    assert self.apply(host, key, cluster.join) == cluster.paused
            case "late" if movable:
                self.miss_key_and_join(host, cluster)
            case _:
                self.pause(cluster, f"service-{self.rng.randrange(10**6)}")

    def miss_key_and_join(self, host, cluster):
        """The others get them one after the other, so this host only seems to have moved."""
        cluster.hosts.remove(host)
        cluster.key = self.new_key()
        self.update_all(cluster)
        cluster.replace_join()
        self.update_all(cluster)
        cluster.hosts.append(host)
        self.apply(host, cluster.key, cluster.join)


def paused(host):
    in_force = host.incarnation.registry.local_state.traffic.rules.in_force
    return {it.selector.service for it in in_force}


def reload(host):
    before = host.incarnation
    assert host.ask("reload")["problems"] == []
    return paused(host) if host.incarnation is before else set()


def restart(host):
    host.stop()
    return host.start(paused)


def crash(host):
    host.kill()
    return host.start(paused)


WAYS = (reload, restart, crash)


@pytest.fixture
def hosts(monkeypatch):
    with virtual_hosts(monkeypatch) as made:
        yield made


@pytest.mark.parametrize("how", WAYS)
def test_a_host_from_staging_pauses_nothing_in_production(hosts, how, caplog):
    world, host = World(hosts), hosts.agents["s-a"]
    for node in ("s-a", "p-a"):
        world.register(node, "web")
    world.wait(SETTLE)
    token = ServiceEvent.from_row(host.watch()[-1]).token

    world.move(host, world.staging, world.production, how)

    world.check()
    found = map(Instance.from_row, world["p-1"].rows("list", services=["web"]))
    assert {it.node: it.state for it in found} == {"s-a": "passing", "p-a": "passing"}
    assert "this host has moved to another cluster" in caplog.text
    resumed = (ServiceEvent.from_row(it).instance for it in host.watch(token=token))
    assert [it.state for it in resumed if it and it.node == "s-a"][-1] == "passing"


def test_a_first_key_together_with_a_seed_is_no_move(hosts):
    world, host = World(hosts), hosts.add("first")
    host.start()
    world.change("pause", "own", on="first", force=True, in_advance=True)

    assert world.apply(host, world.new_key(), ("127.0.0.1:7000",), restart) == {"own"}


@pytest.mark.parametrize("how", WAYS)
def test_a_host_that_only_seems_to_have_moved_gets_its_rules_and_its_turn_back(hosts, how):
    world, host = World(hosts), hosts.agents["s-a"]
    assert host.ask("take-turn", settle_ms=0)["waiting"] == []
    world.rng.choice = lambda _: how

    world.miss_key_and_join(host, world.staging)

    world.check()
    assert ("turn", "s-a") in world.rules("s-a")
    host.ask("maint", on=False)
    hosts.wait_until(lambda: ("turn", "s-a") not in world.rules("s-1"))


@pytest.mark.parametrize("seed", [*range(3), *map(in_soak, range(3, 100))])
def test_two_clusters_keep_their_own_rules_and_members(hosts, seed):
    world = World(hosts, seed)
    for _ in range(10):
        world.step()
        world.check()


@pytest.mark.quick
@pytest.mark.parametrize(
    ("former", "present", "has_moved"),
    [
        (("K1", "a b"), ("K2", "p q"), True),
        (("K1", ""), ("K2", "p"), True),  # it was the first host of its cluster
        (("K1", "a b"), ("K2", "a c"), False),
        (("K1", "beacon"), ("K2", "beacon"), False),
        (("K1", ""), ("K2", ""), False),
        (("K1 K2", "a"), ("K2", "p"), False),  # the last step of a rotation
        (("K1", "a"), ("K2 K1", "p"), False),
    ],
)
def test_only_new_keys_together_with_new_seeds_are_a_move(former, present, has_moved):
    before, after = (ClusterMark.of(*map(str.split, it)) for it in (former, present))

    assert after.has_moved_from(ClusterMark.parse(before.to_text())) is has_moved
