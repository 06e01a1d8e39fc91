"""Which views end, and when."""

from discoagent.core.entry import Kind
from discoagent.datacenters import limits
from discoagent.datacenters.limits import EMPTY_VIEWS_KEPT
from discoagent.datacenters.messages import ViewKey, Want
from discoagent.datacenters.shelf import Shelf
from discoagent.datacenters.table import Slice, Table


def shelf_of(most, most_each=None):
    def make(key, _now):
        table = Table(key, 1, set())
        if not key.name.startswith("random"):
            table.slices[key.name, "a"] = Slice()
        return table

    return Shelf(make, lambda _: None, most=most, most_each=most_each or most, linger=600)


def key(name, datacenter="west"):
    return ViewKey(datacenter, Kind.SERVICE, name)


def use(shelf, name, now=0, datacenter="west"):
    assert shelf.pin(key(name, datacenter), now) is not None
    shelf.unpin(key(name, datacenter), now)


def names(shelf):
    return sorted(it.key.name for it in shelf)


def test_a_view_ends_after_its_last_use_unless_it_is_pinned():
    shelf = shelf_of(10)
    shelf.pin(key("watched"), 0)
    for name, now in [("watched", 0), ("old", 0), ("again", 0), ("again", 300)]:
        use(shelf, name, now)

    shelf.sweep(601, 3600)

    assert names(shelf) == ["again", "watched"]


def test_the_logs_of_many_views_share_one_bound(monkeypatch):
    """An asker that keeps up still gets deltas; one that is far behind gets a snapshot."""
    monkeypatch.setattr(limits, "LOGS_SPARE_MAX", 1_000)

    def deltas_served(views, sweeps):
        shelf, wants = shelf_of(views), []
        for number in range(views):
            table = shelf.pin(key(f"web-{number}"), 0)
            for _ in range(100):
                wants.append(
                    Want(table.key, table.update(Want(table.key, None, None, 0), 0).cursor, None, 0)
                )
                table.wake()
        for _ in range(sweeps):
            shelf.sweep(0, 3600)
        return sum(shelf.tables[it.view].update(it, 0).base is not None for it in wants)

    assert deltas_served(views=5, sweeps=2) == 500
    assert deltas_served(views=20, sweeps=1) == 2_000
    assert deltas_served(views=20, sweeps=2) == 1_000


def test_random_names_displace_only_each_other():
    shelf = shelf_of(1000)
    use(shelf, "web")

    for number in range(5000):
        use(shelf, f"random-{number}", datacenter=f"dc{number}")

    assert "web" in names(shelf)
    assert len(shelf.tables) == len(shelf.of_datacenter) == 1 + EMPTY_VIEWS_KEPT


def test_the_least_recently_used_makes_room_and_a_pinned_one_never():
    shelf = shelf_of(2)
    for name in ("one", "two", "one"):
        use(shelf, name)

    shelf.pin(key("three"), 0)
    assert names(shelf) == ["one", "three"]
    shelf.pin(key("one"), 0)
    assert shelf.pin(key("four"), 0) is None


def test_a_crowded_datacenter_makes_room_among_its_own():
    shelf = shelf_of(10, most_each=1)
    use(shelf, "far", datacenter="north")
    use(shelf, "one")

    use(shelf, "two")

    assert names(shelf) == ["far", "two"]
