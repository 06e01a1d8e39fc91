"""Presence queries for one key, or for some topics. Pure.

Agents before 0.10.0 lack these arguments and answer with everything, so the client filters too.
"""

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, TypeVar

from discoagent.api import rules
from discoagent.client import calls
from discoagent.client.session import Call

if TYPE_CHECKING:
    from discoagent.model.presence import Tracked
    from discoagent.model.results import TopicSummary

T = TypeVar("T")


def metas(topic: str, key: str | None, dc: str | None) -> "Call[list[Tracked]]":
    """Ask for the metas of one key of a topic, or of all its keys."""
    call = calls.presence(topic, dc=dc)
    if key is None:
        return call
    return _filtered(call, {"key": rules.topic(key, "key")}, lambda it: it.key == key)


def topics(names: Collection[str], dc: str | None) -> "Call[list[TopicSummary]]":
    """Ask for the counts of these topics, or of all."""
    call = calls.topics(dc=dc)
    if not names:
        return call
    wanted = frozenset(rules.topics(names, "topics"))
    return _filtered(call, {"only": list(wanted)}, lambda it: it["topic"] in wanted)


def _filtered(
    call: Call[list[T]], arguments: dict[str, Any], matches: Callable[[T], bool]
) -> Call[list[T]]:
    def read(pages: list[Any], body: Any) -> list[T]:
        return list(filter(matches, call.read(pages, body)))

    return call._replace(read=read, if_offered=arguments)
