"""The reader of requests, with whole and damaged messages, the versions, and the weights."""

import random
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.doors.weights import endpoint_weights
from discoagent.doors.xds import versions
from discoagent.doors.xds.limits import Status, StreamError
from discoagent.doors.xds.messages import Request, read_request
from tests.doors.xds.ads import damaged_request, request

pytestmark = pytest.mark.thorough


@given(st.text(), st.frozensets(st.text(max_size=512)), st.text(), st.none() | st.text())
def test_a_request_is_read_as_it_was_written(type_url, names, nonce, error):
    unknown = b"\x78\x96\x01" + b"\x79" + bytes(8) + b"\x7d" + bytes(4)
    data = unknown + request(type_url, *names, version="7", nonce=nonce, error=error)
    assert read_request(data) == Request(type_url, names, "7", nonce, error)


def test_a_damaged_request_is_read_or_invalid():
    chance, outcomes = random.Random(1), Counter()
    for _ in range(5_000):
        try:
            read_request(damaged_request(chance))
            outcomes[Status.OK] += 1
        except StreamError as error:
            outcomes[error.status] += 1
    assert outcomes.keys() == {Status.OK, Status.INVALID_ARGUMENT}


def test_a_version_tells_the_remote_names_and_does_not_grow_with_them():
    for size in (0, 1, 25, 26, 2_000):
        remote = {f"far-{it}" for it in range(size)}
        names = remote | {"web", "db", "cache"}
        version = versions.version("7", names, remote, all_clusters=True)
        assert versions.remote_among(names, version) == remote
        assert len(version) < 110


def test_the_sum_of_the_weights_fits():
    weights = endpoint_weights(enumerate([1, 30_000, *[60_000] * 80_000]))
    assert sum(weights.values()) < 2**31
    assert (weights[0], weights[2] / weights[1]) == (1, 2)
