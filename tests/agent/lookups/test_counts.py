"""The agent's tables, the batches of the doors, and the labels of callers."""

import random
import tracemalloc

import pytest

from discoagent.agent.host import credentials
from discoagent.agent.host.credentials import NOBODY, ClientCredentials
from discoagent.agent.lookups import counts as limits
from discoagent.agent.lookups.counts import Counts
from discoagent.agent.lookups.origins import label_of, origin_of
from discoagent.agent.lookups.table import Key
from discoagent.client.lookups import UNKNOWN_NAMES_MAX, LookupBatch
from discoagent.client.prometheus import LookupMetrics, exposition
from discoagent.model.lookups import OTHERS, UNKNOWN

NOW = 1_000_000_000


def counts_of(services):
    return Counts(lambda name: name if name in services else None)


def report(counts, followers=(), *, names_unknown=False):
    rows = filter(None, counts.report(followers, names_unknown=names_unknown))
    return {it.key: (it.tally.found, it.tally.found_none, it.following) for it in rows}


def sent(batch, *, is_first=False):
    calls = batch.reports("dns", is_first=is_first)
    return {row[0]: row[1:] for call in calls for row in call.arguments["rows"]}


@pytest.mark.thorough
def test_100_000_unknown_names_take_little_memory_and_displace_no_service():
    counts, batch = counts_of({"early", "late"}), LookupBatch({"late"}.__contains__)
    counts.add(Key("early", "dns", ""), 0, 1, NOW)
    tracemalloc.start()
    try:
        for number in range(100_000):  # slowly enough for rows to be replaced
            counts.add(Key(f"name-{number}", "dns", ""), 0, 1, NOW + number * 100)
            batch.count(f"name-{number}", found=False)
        memory, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    counts.add(Key("late", "dns", ""), 0, 1, NOW + 10**7)
    batch.count("late", found=False)

    assert memory < 200_000
    assert report(counts) == {
        Key("early", "dns", ""): (0, 1, 0),
        Key("late", "dns", ""): (0, 1, 0),
        Key(UNKNOWN, "dns", ""): (0, 100_000, 0),
    }
    assert sum(it[1] for it in report(counts, names_unknown=True).values()) == 100_002
    rows = sent(batch)
    assert (rows["late"], rows[UNKNOWN]) == ((0, 1, 0), (0, 100_000 - UNKNOWN_NAMES_MAX, 0))


def test_a_full_table_shows_its_overflow_and_later_replaces_an_idle_row(monkeypatch):
    monkeypatch.setattr(limits, "ROWS_MAX", 2)
    counts = counts_of({"a", "b", "c"})
    a, b, c, others = (Key(it, "socket", "") for it in ("a", "b", "c", OTHERS))
    for key in (a, b, c):
        counts.add(key, 1, 0, NOW)

    followers = [(c, 2), (c._replace(origin=1), 1), (c._replace(origin=2), 5)]
    assert report(counts, followers) == {
        **dict.fromkeys((a, b), (1, 0, 0)),
        **{key: (0, 0, number) for key, number in followers[:2]},
        others: (1, 0, 5),
    }
    counts.add(a, 1, 0, NOW + limits.IDLE_MS)
    counts.add(c, 0, 1, NOW + limits.IDLE_MS)
    assert report(counts) == {a: (2, 0, 0), c: (0, 1, 0), others: (2, 0, 0)}


def test_a_name_that_becomes_a_service_takes_its_counts_along():
    services = set()
    counts, key = counts_of(services), Key("db", "socket", 1_000)
    counts.add(key, 0, 3, NOW)
    assert report(counts, [(key, 1)]) == {Key(UNKNOWN, "socket", ""): (0, 3, 1)}

    services.add("db")
    counts.move_known_names(NOW)
    assert report(counts, [(key, 1)], names_unknown=True) == {key: (0, 3, 1)}


@pytest.mark.parametrize("seed", range(3))
def test_no_lookup_is_lost_and_no_overflow_counter_falls(seed, monkeypatch):
    """Prometheus would take a fall for a restart, and count the whole value again."""
    monkeypatch.setattr(limits, "ROWS_MAX", 5)
    monkeypatch.setattr(limits, "UNKNOWN_ROWS_MAX", 3)
    chance, services, now, before = random.Random(seed), set(), NOW, {}
    counts = counts_of(services)
    for number in range(1, 300):
        name, now = f"s{chance.randrange(12)}", now + chance.choice([1, 10**5, 10**7])
        services ^= {name} if chance.random() < 0.1 else set()
        counts.add(Key(name, "socket", chance.randrange(2)), 0, 1, now)
        counts.move_known_names(now)
        after = {key.service: it[1] for key, it in report(counts).items()}

        assert sum(it[1] for it in report(counts, names_unknown=True).values()) == number
        assert all(after[it] >= before[it] for it in before.keys() & {UNKNOWN, OTHERS})
        before = after


def test_a_batch_has_the_changes_and_all_followers_only_for_a_new_connection():
    batch = LookupBatch()
    for service in ("web", "web", "db"):
        batch.follow(service, 1)
    batch.count("web", found=True)

    assert sent(batch) == {"web": (1, 0, 2), "db": (0, 0, 1)}
    assert list(batch.reports("dns", is_first=False)) == []
    batch.follow("db", -1)
    assert sent(batch) == {"db": (0, 0, 0)}
    assert sent(batch, is_first=True) == {"web": (0, 0, 2)}


def test_a_text_that_is_no_name_is_counted_without_it():
    batch = LookupBatch()
    batch.count('a"} 1\nup{', found=False)
    batch.follow("\x1b[2J", 1)

    assert sent(batch) == {UNKNOWN: (0, 1, 1)}


@pytest.mark.parametrize(
    ("unit", "label"),
    [
        ("billing.service", "billing.service"),
        ("php8.2-fpm.service", "php8.2-fpm.service"),
        ("run-reports.service", "run-reports.service"),
        ("discoagent-render@nginx.service", "discoagent-render@nginx.service"),
        (r"my\x2dapp.service", r"my\x2dapp.service"),
        ("worker@17.service", "worker@.service"),
        ("sshd@3-10.0.0.1:22-10.0.0.9:51234.service", "sshd@.service"),
        ("run-u12.service", None),
        ("run-p4711-i5011.service", None),
        ("run-r0123456789abcdef0123456789abcdef.service", None),
        ("session-42.scope", None),
        ("docker-0123abcd.scope", None),
        ('a"} 1\x1b[2J.service', None),
    ],
)
def test_the_label_of_a_unit_is_the_same_at_each_start(unit, label):
    assert label_of(unit) == label


def test_a_caller_stays_text_in_the_metrics():
    metrics = LookupMetrics()
    row = {"service": "web", "via": "socket", "last": None, "following": 1}
    metrics.add(row | {"caller": 'a\\x2d"}\n'})

    assert exposition(metrics.families()).splitlines()[2:] == [
        r'discoagent_followers{service="web",via="socket",caller="a\\x2d\"}\n"} 1'
    ]


@pytest.mark.parametrize(
    ("uid", "in_container", "unit", "origin"),
    [
        (1000, True, "libpod-1f.scope", "container (uid 1000)"),
        (NOBODY, True, None, "container"),  # its root
        (1000, True, "shop.service", "shop.service"),
        (1000, False, "session-1.scope", 1000),
    ],
)
def test_a_container_is_not_named_after_a_user_of_the_host(
    monkeypatch, uid, in_container, unit, origin
):
    monkeypatch.setattr(credentials, "unit", lambda _: unit)
    assert origin_of(ClientCredentials(uid, uid, 7, in_container)) == origin
