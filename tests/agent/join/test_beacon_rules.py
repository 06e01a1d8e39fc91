"""The pure parts of the beacon. `tests/lab/test_beacon.py` has it between hosts."""

import random
import socket
from itertools import pairwise

import pytest

from discoagent.agent.join.beacon_datagram import signed, signing_key, verified_port
from discoagent.agent.join.beacon_schedule import GREETINGS, Greeting, Sending
from discoagent.model.cluster_key import ClusterKey

KEY, OTHER = ClusterKey(bytes(range(32))), ClusterKey(bytes(32))
OURS = signing_key(KEY, "default")
HERE = socket.inet_aton("10.0.0.1")
DATAGRAM = signed(OURS, b"12345678", HERE, 7800)


def test_the_format_stays():
    """Agents of different releases must find each other. openssl gives the same bytes."""
    assert DATAGRAM.hex() == "31323334353637381e78d94ba83016e5e5923b788b04cd8d3a66"


def test_any_installed_key_verifies_it_and_later_bytes_are_ignored():
    assert verified_port(DATAGRAM + b"later", HERE, [signing_key(OTHER, "default"), OURS]) == 7800


def test_it_is_invalid_for_another_key_cluster_or_address():
    assert verified_port(DATAGRAM, HERE, [signing_key(OTHER, "default")]) is None
    assert verified_port(DATAGRAM, HERE, [signing_key(KEY, "other")]) is None
    assert verified_port(DATAGRAM, socket.inet_aton("10.0.0.2"), [OURS]) is None


def test_each_byte_counts():
    for at in range(len(DATAGRAM)):
        changed = DATAGRAM[:at] + bytes([DATAGRAM[at] ^ 1]) + DATAGRAM[at + 1 :]
        assert verified_port(changed, HERE, [OURS]) is None
        assert verified_port(DATAGRAM[:at], HERE, [OURS]) is None


@pytest.mark.parametrize("port", [0, 65_535])
def test_a_port_that_no_agent_can_have(port):
    assert verified_port(signed(OURS, bytes(8), HERE, port), HERE, [OURS]) is None


@pytest.mark.parametrize("size", [2, 12, 1_000])
def test_a_joined_cluster_sends_about_one_datagram_in_ten_seconds(size):
    members = [Sending(random.Random(seed).uniform) for seed in range(size)]
    for member in members:
        member.take_due([1], 0.0, alone=False)
    times = [0.0]
    for _ in range(50):
        sender = min(members, key=lambda it: it.next(alone=False))
        times.append(sender.next(alone=False))
        assert sender.take_due([1], times[-1], alone=False) == [1]
        for member in members:
            member.wait_anew(1, times[-1])

    assert all(10 <= later - before <= 20 for before, later in pairwise(times))
    assert times[-1] / 50 < (15 if size == 2 else 11.5)


def test_an_agent_without_peers_sends_every_second_on_all_interfaces():
    sending = Sending(random.Random(0).uniform)
    sent = [sending.take_due([1, 2], now, alone=True) for now in (0, 0.5, 1, 1.5, 2)]

    assert sent == [[1, 2], [], [1, 2], [], [1, 2]]


def test_each_interface_has_its_own_wait_and_a_new_one_has_none():
    sending = Sending(lambda low, _: low)
    sending.take_due([1, 2], 0, alone=False)
    sending.wait_anew(1, 9)

    assert sending.take_due([1, 2, 3], 10, alone=False) == [2, 3]
    assert sending.take_due([2], 19, alone=False) == []


@pytest.mark.parametrize(("members", "longest"), [(1, 0.05), (20, 1.0), (1_000, 10.0)])
def test_the_delay_of_a_greeting_grows_with_the_cluster(members, longest):
    greeting = Greeting(lambda _, high: high)
    greeting.heard("new", members, 0.0)
    greeting.heard("new", members, 0.01)

    assert greeting.next() == longest


def test_a_sender_is_greeted_a_few_times_and_not_once_it_is_known():
    greeting = Greeting(lambda low, _: low)
    for sender in ("deaf", "introduced"):
        greeting.heard(sender, 5, 0.0)
    greeted = [greeting.take_due("introduced".__eq__, now) for now in range(GREETINGS + 2)]

    assert greeted == [["deaf"]] * GREETINGS + [[], []]
