"""A host with the key file of another cluster takes no installed key there, and loses none."""

import errno
import random
from dataclasses import replace

import pytest

from discoagent import durable
from discoagent.agent.keys import storage
from discoagent.agent.keys.keyring import Keyring
from discoagent.config.config import Config
from discoagent.core.messages import KeyRing
from discoagent.errors import Refused
from discoagent.model.cluster_key import ClusterKey
from tests.agent.keys.test_key_choice import K0, K1, K2, Hosts
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

OTHER = ClusterKey(b"p" * 32)


@pytest.fixture(autouse=True)
def no_syncs(monkeypatch):
    monkeypatch.setattr(durable, "sync_file", lambda file: file.flush())
    monkeypatch.setattr(durable, "sync_directory", lambda _: None)


class Host:
    """The keys of an agent, with their files."""

    def __init__(self, directory, *keys):
        directory.mkdir(exist_ok=True)
        self.directory = directory
        (directory / "cluster.key").touch(0o600)
        self.restart(*keys)

    def _config(self, keys, cluster="default"):
        self.file, path = keys, self.directory / "cluster.key"
        path.write_text("".join(it.to_text() for it in keys))
        return Config("a", cluster=cluster, key_file=str(path) if keys else None)

    def restart(self, *keys, **options):
        self.keyring = Keyring(self._config(keys, **options), self.directory, lambda: 0)
        self.keyring.load_node_key()

    def reload(self, *keys):
        self.keyring.use_file(self.keyring.read_file(self._config(keys)), insecure=False)

    @property
    def keys(self):
        """The one with which it listens is the first."""
        return self.keyring.keys.cluster

    def rotate(self, new):
        for ring in rotation(self.keyring.ring, self.keys[0], new):
            self.keyring.merge(ring)


def rotation(ring, old, new):
    """Yield the rings after `install`, `use` and `remove`."""
    yield (ring := replace(ring, keys=ring.keys | {new.secret}))
    yield (ring := ring.using(new.fingerprint, 0))
    yield replace(ring, removed=ring.removed | {old.fingerprint})


@pytest.fixture
def host(tmp_path):
    """A host whose cluster has replaced K0 with K1."""
    host = Host(tmp_path, K0)
    host.rotate(K1)
    return host


both_ways = pytest.mark.parametrize("change", [Host.restart, Host.reload])


@pytest.mark.quick
@both_ways
@pytest.mark.parametrize("file", [(OTHER,), ()], ids=["another key", "no key"])
def test_installed_keys_do_not_move(host, change, file):
    for _ in range(2):
        change(host, *file)

        assert (host.keys, host.keyring.ring) == (file or (None,), KeyRing())


@both_ways
@pytest.mark.parametrize("correct", [Host.restart, Host.reload])
@pytest.mark.parametrize("file", [(K0,), (K1,), (K0, K1)], ids=["removed", "present", "both"])
def test_the_ring_returns_after_a_wrong_file(host, change, correct, file):
    change(host, OTHER)
    host.keyring.retry_storage()
    correct(host, *file)

    assert host.keys == (K1,)


@both_ways
@pytest.mark.parametrize("correct", [Host.restart, Host.reload])
def test_a_removed_key_stays_removed_after_the_ring_of_another_cluster(host, change, correct):
    change(host, OTHER)
    host.rotate(K2)

    with pytest.raises(Refused, match="all its keys were removed"):
        correct(host, K0)
    correct(host, K0, K1)
    assert host.keys == (K1,)


def test_a_renamed_cluster_keeps_its_keys(host):
    host.restart(K0, cluster="renamed")

    assert host.keys == (K1,)


def test_a_ring_that_is_read_late_does_not_move_either(host, monkeypatch):
    def failing(path):
        raise OSError(errno.EIO, "Input/output error", path)

    with monkeypatch.context() as patch:
        patch.setattr(storage, "_read_ring", failing)
        host.restart(OTHER)

    host.keyring.retry_storage()
    assert host.keys == (OTHER,)
    host.reload(K0)
    assert host.keys == (K1,)


def test_a_removal_whose_write_has_failed_is_stored_while_the_ring_is_set_aside(host):
    (obstacle := host.directory / "keyring.new").mkdir()
    host.keyring.merge(KeyRing(removed=frozenset({K2.fingerprint})))
    host.reload(OTHER)
    obstacle.rmdir()
    host.keyring.retry_storage()

    host.restart(K1, K2)
    assert host.keys == (K1,)


class Site:
    """A cluster, with one host that stays and always has a right file."""

    def __init__(self, directory, key):
        self.anchor, self.history = Host(directory, key), [key]

    def meet(self, host):
        """Exchange rings as agents do; return whether both can then connect to the other."""
        for source, target in ((self.anchor, host), (host, self.anchor)):
            if target.keys[0] in source.keys:
                target.keyring.merge(source.keyring.ring)
        return host.keys[0] in self.anchor.keys and self.anchor.keys[0] in host.keys


class Story:
    """Two clusters and four hosts. Each host reaches both, as it does with its former peers."""

    def __init__(self, directory, seed):
        self.rng = random.Random(seed)
        self.sites = [Site(directory / it, self.new_key()) for it in ("staging", "production")]
        sites = enumerate(2 * self.sites)
        self.homes = {Host(directory / str(at), *site.history): site for at, site in sites}
        self.in_step = set(self.homes)  # those whose ring has the last rotation of their home

    def new_key(self):
        return ClusterKey(self.rng.randbytes(32))

    def step(self):
        host = self.rng.choice(list(self.homes))
        site, change = self.homes[host], self.rng.choice((Host.restart, Host.reload))
        match self.rng.choice(("rotation", "wrong", "present", "former", "move", "same")):
            case "rotation":
                self.rotate(site, off=self.rng.choice((host, None)))
            case "wrong":
                change(host, self.new_key())
            case "present":
                change(host, site.history[-1])
            case "former":
                change(host, self.rng.choice(site.history))
            case "move":
                site = self.homes[host] = self.sites[site is self.sites[0]]
                self.in_step.discard(host)
                change(host, site.history[-1])
            case "same":
                host = self.rng.choice((host, site.anchor))
                change(host, *host.file)

    def rotate(self, site, off):
        present = [it for it in self.homes if it is not off and site.meet(it)]
        site.history.append(self.new_key())
        for ring in rotation(site.anchor.keyring.ring, *site.history[-2:]):
            for host in (site.anchor, *present):
                host.keyring.merge(ring)
        self.in_step -= {it for it in self.homes if self.homes[it] is site and it not in present}

    def check(self):
        for host, site in self.homes.items():
            is_right = host.file[0] in (site.history if host in self.in_step else site.history[-1:])
            if is_right:  # before a peer could correct it
                assert host.keys == (site.history[-1],)
            met = [it for it in self.sites if it.meet(host)]
            assert met == [site] or not (met or is_right)
            if met:
                self.in_step.add(host)
        for site in self.sites:
            assert site.anchor.keys == (site.history[-1],)


@pytest.mark.parametrize("seed", [*range(8), *map(in_soak, range(8, 100))])
def test_two_clusters_stay_apart(tmp_path, seed):
    story = Story(tmp_path, seed)
    for _ in range(60):
        story.step()
        story.check()


@pytest.mark.parametrize("by_reload", [False, True])
def test_a_real_host_moves_from_staging_to_production(by_reload):
    with Hosts() as staging, Hosts() as production:
        staging.rotate_by_commands("ab")
        seed = production.add("p", OTHER)
        if by_reload:
            staging.reload("b", OTHER)
            staging.ask("b", "join", addresses=[seed.bind])
        else:
            staging.leave("b")
            staging.add("b", OTHER, join=[seed.bind])
        staging.change("install", K2.word)
        staging.pass_round("a")
        production.agents["b"] = staging["b"]
        production.wait_for_use("pb", OTHER)
        production.exchange_rings("b", "p")

        nodes = {it["node"]: it for it in production.ask("p", "keys")["nodes"]}
        for node in (nodes["p"], nodes["b"]):
            assert node["use"] == OTHER.fingerprint
            assert not {K1.fingerprint, K2.fingerprint} & set(node["installed"])


def test_a_real_host_that_missed_two_rotations_rejoins_with_the_present_file():
    with Hosts() as hosts:
        hosts.rotate_by_commands("ab")
        hosts.leave("b")
        for old, new in ((K1, K2), (K2, OTHER)):
            hosts.change("install", new.word)
            hosts.change("use", new.fingerprint)
            hosts.change("remove", old.fingerprint, force=True)

        hosts.add("b", OTHER, join=[hosts["a"].bind])

        hosts.wait_for_use("ab", OTHER)
