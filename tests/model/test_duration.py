"""Durations and times, as people type them and as the product prints them."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.cli.views import span
from discoagent.client.calls import moment_ms
from discoagent.errors import shorten
from discoagent.model import duration

SECONDS = {
    "0": 0, "0s": 0, "200ms": 0.2, "1.5h": 5400, ".5s": 0.5, "1m30s": 90, "5 s": 5, "1h 0m": 3600,
    "7d": 604_800, " 2d 4h\r\n": 187_200, "5 min": 300, "10S": 10, "300us": 3e-4, "300µs": 3e-4,
    "300μs": 3e-4, "600000000000000ns": 600_000, "2.592e+06s": 2_592_000, "1e+06s": 1_000_000,
    "999999999999.999999999h": 3.6e15,
}  # fmt: skip
REFUSED = [
    "", " ", "10", "s", "1h30", "1 0s", "1,5s", "1.5.5s", "-1s", "1h-5m", "1M", "1w", "1e3s", "１s",
    "nan", "infs", "9" * 50 + "d", "1s" * 51,
]  # fmt: skip


@pytest.mark.parametrize("text", SECONDS)
def test_durations(text):
    """Numbers with units, with or without spaces."""
    assert duration.parse(text) == pytest.approx(SECONDS[text])


@pytest.mark.parametrize(
    "value", [*REFUSED, math.nan, math.inf, 10**400, None, ["5s"]], ids=shorten
)
def test_an_invalid_duration(value):
    """The message has the value."""
    with pytest.raises(ValueError, match=r"^must be a duration") as refusal:
        duration.milliseconds(value)
    assert repr(value)[:50] in str(refusal.value)


@given(st.integers(0, 10**6) | st.integers(0, 10**12))
def test_printed_durations_are_read(ms):
    """Tables round to two units, and messages to six digits."""
    assert duration.milliseconds(span(ms)) == pytest.approx(ms, rel=0.05)
    assert duration.milliseconds(f"{ms / 1000:g} s") == pytest.approx(ms, rel=1e-5)


@pytest.mark.parametrize(
    ("text", "ms"),
    [
        ("-1h30m", 4_600_000),
        (" -1h 30m ", 4_600_000),
        ("-7d", 0),
        ("1970-01-01T00:00:05Z", 5_000),
        (" 1970-01-01t00:00:05z\n", 5_000),
    ],
)
def test_times(text, ms):
    """A duration before now, or RFC 3339, which allows small letters."""
    assert moment_ms(text, 10_000_000) == ms
