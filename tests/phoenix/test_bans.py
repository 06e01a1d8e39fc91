"""Which sockets a ban closes after cuts, freezes and restarts: whole agents, on virtual time."""

import random
from itertools import product

import pytest

from tests.phoenix.web_hosts import web_hosts
from tests.soak import in_soak

pytestmark = pytest.mark.thorough

USERS = ("ann", "bob", "cyd", "dan")
FAULTS = ("cut", "freeze", "stop", "kill")
CLOSED_WITHIN = 5
ABSENCE_MAX = 270
HOUR = 3_600


def sign_all_in(hosts):
    for key in product(hosts.agents, USERS):
        if key not in hosts.tabs:
            hosts.sign_in(*key)


def play_fault(hosts, rng, fault, seconds):
    """Ban a user on each side of a fault, and one during it. Exactly their tabs must close."""
    nodes = rng.sample(sorted(hosts.agents), len(hosts.agents))
    size = rng.randrange(1, len(nodes))
    side, others = nodes[:size], nodes[size:]
    banned = rng.sample(USERS, 3)
    sign_all_in(hosts)

    hosts.cut(side)  # also before the other faults, so that no ban is through when they begin
    hosts.ban(rng.choice(side), banned[0])
    hosts.ban(rng.choice(others), banned[1])
    for node in side:
        if fault == "freeze":
            hosts.freeze(node)
        elif fault != "cut":
            getattr(hosts.agents[node], fault)()
    hosts.wait(first_part := rng.uniform(0, seconds))
    hosts.ban(rng.choice(others), banned[2])
    hosts.wait(seconds - first_part)
    hosts.cut(())
    for node in side:
        if fault == "freeze":
            hosts.thaw(node)
        elif fault != "cut":
            hosts.start(node)
    hosts.wait(CLOSED_WITHIN)

    expected = {*product(nodes, banned)}
    if fault in {"stop", "kill"} and seconds > ABSENCE_MAX:
        expected |= {*product(side, USERS)}
    story = f"{fault} of {side} for {seconds} s, with bans of {banned}"
    assert hosts.take_closed() == expected, story
    sign_all_in(hosts)
    hosts.wait(20)
    assert hosts.take_closed() == set(), f"later logins, after the {story}"


@pytest.mark.parametrize("count", [2, 5])
@pytest.mark.parametrize("seed", [0, *map(in_soak, range(1, 20))])
def test_a_ban_closes_its_sockets_and_no_others(monkeypatch, count, seed):
    rng = random.Random(seed)
    with web_hosts(monkeypatch, count) as hosts:
        for fault in rng.sample(FAULTS, len(FAULTS)):
            for seconds in rng.sample([rng.uniform(0, 20), rng.uniform(20, 260), 320], 3):
                play_fault(hosts, rng, fault, seconds)


@pytest.mark.parametrize(
    ("count", "fault"),
    [(2, "cut"), *(in_soak(*it) for it in product([2, 5], FAULTS) if it != (2, "cut"))],
)
def test_a_ban_outlasts_a_fault_of_almost_an_hour(monkeypatch, count, fault):
    with web_hosts(monkeypatch, count) as hosts:
        play_fault(hosts, random.Random(0), fault, HOUR - 0.1)


def test_a_restart_after_a_scale_in_closes_no_socket(monkeypatch):
    with web_hosts(monkeypatch, 5) as hosts:
        for node in ("h0", "h1"):
            hosts.sign_in(node, "ann")
        for node in ("h2", "h3", "h4"):
            hosts.agents[node].kill()
        hosts.wait(30)
        for node in ("h2", "h3", "h4"):
            hosts.agents["h0"].ask("forget", node=node)
        hosts.wait(300)
        hosts.agents["h1"].stop()
        hosts.wait(2)
        hosts.start("h1")
        hosts.wait(20)

        assert hosts.take_closed() == set()


def test_short_absences_of_the_agent_do_not_add_up(monkeypatch):
    with web_hosts(monkeypatch, 1) as hosts:
        hosts.sign_in("h0", "ann")
        for _ in range(2):
            hosts.agents["h0"].stop()
            hosts.wait(ABSENCE_MAX - 5)
            hosts.start("h0")
            hosts.wait(CLOSED_WITHIN)

        assert hosts.take_closed() == set()


def test_a_freeze_delays_no_later_message(monkeypatch):
    with web_hosts(monkeypatch, 2) as hosts:
        hosts.sign_in("h0", "ann")
        hosts.freeze("h0")
        hosts.wait(7)
        hosts.thaw("h0")
        thawed_at = hosts.now()
        hosts.say("h0", "hello")

        assert hosts.next_event("h0", "ann") == "hello"
        assert hosts.now() - thawed_at < 0.5
