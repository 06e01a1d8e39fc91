"""Ids of metas that the client chooses, so that it can repeat or undo an unanswered `track`."""

import os
from dataclasses import replace
from time import time_ns

from discoagent.client.specs import LifetimeSpec, MetaSpec
from discoagent.core.limits import NUMBER_MAX
from discoagent.model.presence import meta_id

_RANDOM_VALUES = 10**12  # as many digits as the clock in an agent's id
_EARLIEST_MICROSECONDS = 10**15  # ids sort as text, so all times need the same number of digits

_last_microseconds = _EARLIEST_MICROSECONDS


def new_meta_id() -> str:
    """Return a unique id. Watches list metas by id, so ids ascend even if the clock does not."""
    global _last_microseconds  # noqa: PLW0603 - no lock: the random part keeps racing ids unique
    now = time_ns() // 1000 % NUMBER_MAX
    microseconds = _last_microseconds = max(now, _last_microseconds + 1)
    return meta_id((microseconds, int.from_bytes(os.urandom(8)) % _RANDOM_VALUES + 1))


def with_meta_id(spec: LifetimeSpec) -> LifetimeSpec:
    """Give a meta an id unless it has one. An instance is returned as it is."""
    if isinstance(spec, MetaSpec) and spec.id is None:
        return replace(spec, id=new_meta_id())
    return spec
