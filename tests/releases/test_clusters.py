"""Agents of a release and of today form one cluster, and an upgrade host by host is no event."""

from functools import partial

import pytest

from tests.releases.comparing import differences
from tests.releases.known import RELEASES
from tests.releases.running import TODAY, Site, send_change
from tests.soak import in_soak, in_turn
from tests.waiting import wait_until

pytestmark = pytest.mark.releases

LATEST = RELEASES[-1]
SEEDS = ("earlier", "today")
# Each release runs with a key if it has keys. Outside the soak, only the latest also runs without.
KEYLESS = [
    (release, seed) if release == LATEST else in_soak(release, seed)
    for release in RELEASES
    for seed in SEEDS
    if release.keys
]


def fill(host, code):
    """Start an application that has one of everything; return it with its token."""
    application = host.application(code)
    token = application("fill")
    application("hold")
    wait_until(lambda: f"held/held@{host.node}" in _passing(application))
    return application, token


def _passing(application):
    return [
        name for name, it in application("shown")["instances"].items() if it["state"] == "passing"
    ]


def exchange(hosts, name):
    """Send a change from each host to all others, and check that none dropped a message."""
    names = [send_change(host, name, hosts) for host in hosts]
    assert [host.dropped() for host in hosts] == [{}] * len(hosts)
    return names


@pytest.mark.parametrize(("release", "seed"), in_turn(RELEASES, SEEDS), ids=str)
def test_changes_travel_both_ways(code_of, release, seed):
    exchange_with(code_of, release, seed, keyed=release.keys)


@pytest.mark.parametrize(("release", "seed"), KEYLESS, ids=str)
def test_changes_travel_without_a_key(code_of, release, seed):
    exchange_with(code_of, release, seed, keyed=False)


def exchange_with(code_of, release, seed, *, keyed):
    """Check the changes from before two agents met, which a sync brings, and the pushed ones."""
    codes = [code_of(release), TODAY][:: 1 if seed == "earlier" else -1]
    with Site(keyed=keyed) as site:
        a = site.host("a").start(codes[0])
        fill(a, codes[0])
        b = site.host("b").start(codes[1], "--join", a.bind)
        fill(b, codes[1])
        exchange([a, b], "change")

        earlier, today = (host.application(code_of(release))("shown") for host in (a, b))
        assert earlier == today
        assert {"held/held@a", "held/held@b"} < today["instances"].keys()
        for host in (a, b):
            assert [state for _, state, _ in host.ask("converged", wait_ms=20_000)["nodes"]] == [
                "same"
            ]
        b.ask("leave")
        wait_until(lambda: not any(name.endswith("@b") for name in a.names()))
        assert a.dropped() == {}


def test_all_releases_beside_today(code_of):
    """Two releases may drop each other's messages; today's agent works with each nevertheless."""
    with Site() as site:
        today, *earlier = site.cluster(TODAY, *map(code_of, RELEASES))

        send_change(today, "change", earlier)
        for host in earlier:
            send_change(host, "change", [today])

        assert today.dropped() == {}


@pytest.mark.parametrize(
    ("release", "keyed"), [*((it, it.keys) for it in RELEASES), (LATEST, False)], ids=str
)
def test_an_upgrade_host_by_host(code_of, release, keyed):
    """The applications go on with the library of the release. No agent is given a seed again."""
    code = code_of(release)
    with Site(keyed=keyed) as site:
        hosts = site.cluster(code, code, code)
        applications, tokens = zip(*(fill(host, code) for host in hosts), strict=True)
        exchange(hosts, "before")
        shown = [application("shown") for application in applications]
        histories = [application("history") for application in applications]
        missed = [it("since", token) for it, token in zip(applications, tokens, strict=True)]
        for application in applications:
            application("watch")

        changes = []
        for host in hosts:
            host.stop()
            host.start(TODAY).wait_caught_up()
            changes += exchange(hosts, f"after-{host.node}")

        expected = [["added", name] for name in changes]
        for at, application in enumerate(applications):
            wait_until(partial(lambda it: expected[-1] in it("events"), application))
            assert application("events") == expected
            assert differences(shown[at], application("shown")) == []
            history = application("history")
            assert differences(histories[at], history[: len(histories[at])]) == []
            assert len(history) == len(histories[at]) + len(changes)
            resumed = application("since", tokens[at])
            assert resumed[: len(missed[at])] == missed[at]
            assert all(it in resumed for it in expected)
