"""Which ends of instances count as recent, and as failures."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest

from discoagent.client.outcomes import outcomes
from discoagent.model.instance import Event

NOW = datetime(2026, 1, 31, 12, tzinfo=UTC)
PASSING = SimpleNamespace(
    **dict.fromkeys(("service", "id", "node", "name"), "up"),
    state="passing",
    reason=None,
    checks=(),
    node_checks=(),
    updated_at="",
)


def end(node, cause, minutes):
    at = (NOW - timedelta(minutes=minutes)).isoformat()
    last = SimpleNamespace(service="cart", id="1", node=node, name=f"cart/1@{node}")
    return Event("removed", at, before=last, cause=cause, seen_at=at)


def nodes(present, ends, down=()):
    return [it["node"] for it in outcomes(present, ends, down, NOW)]


def test_an_end_is_recent_for_an_hour_and_while_its_node_is_down():
    ends = [end("a", "node-down", 900), end("b", "node-down", 900), end("c", "exit:1", 61)]

    assert nodes([PASSING], [*ends, end("d", "exit:1", 59)], {"a", "c"}) == ["d", "a", "up"]


def test_without_an_instance_the_hour_counts_back_from_the_last_end():
    ends = [end("a", "exit:1", 961), end("b", "exit:1", 959), end("c", "exit:0", 900)]

    assert nodes([], ends) == ["b", "c"]


@pytest.mark.parametrize(
    ("cause", "failed"),
    [
        *((it, True) for it in ("exit", "exit:1", "exit:SIGKILL", "node-down", "check-expired")),
        *((it, False) for it in ("exit:0", "exit:SIGTERM", "deregistered", "node-left")),
    ],
)
def test_failures(cause, failed):
    assert outcomes([], [end("a", cause, 0)], (), NOW)[0]["failed"] is failed
