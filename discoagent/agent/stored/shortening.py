"""Shortens the body of an instance that peers would refuse for its size.

A registration is checked for its size. But the agent adds to it later: the reasons of its checks,
its node's health, a rule's reason, and placeholders. Only these are cut, and never the state.
"""

from collections.abc import Callable

from discoagent.core.limits import BODY_BYTES_MAX
from discoagent.model.check import without_reason, worst
from discoagent.model.instance import HEALTHY, Body, NodeHealth

BRIEF_CHECK = ("kind", "state", "flapping", "interval_ms", "id")


def shortened(body: Body, *cuts: Callable[[Body], Body]) -> tuple[Body, bytes]:
    """Apply one cut after another until a body fits; return it, also packed."""
    packed = body.pack()
    for cut in cuts:
        if len(packed) <= BODY_BYTES_MAX:
            break
        body = cut(body)
        packed = body.pack()
    return body, packed


def fitted(body: Body) -> bytes:
    """Pack a body; without the reasons of its checks if it is too large."""
    return shortened(body, _without_check_reasons)[1]


def with_brief_node(body: Body) -> Body:
    """Cut the texts of the node and of a rule, and all checks of the node but the worst."""
    maint, checks = body.node
    state = worst(checks)
    deciding = [it for it in checks if it["state"] == state][:1]
    brief = tuple({key: it[key] for key in BRIEF_CHECK if key in it} for it in deciding)
    node = NodeHealth(maint and maint._replace(reason=None), brief)
    return body._replace(node=node, ruling=body.ruling.without_reason())


def without_node(body: Body) -> Body:
    """Cut the health of the node, and the reason of a rule."""
    return body._replace(node=HEALTHY, ruling=body.ruling.without_reason())


def without_additions(body: Body) -> Body:
    """Make all cuts at once."""
    return _without_check_reasons(without_node(body))


def _without_check_reasons(body: Body) -> Body:
    return body._replace(checks=tuple(map(without_reason, body.checks)))
