"""Finds misspelt names in `listen` of `[policy]`, by which a reload would end listeners."""

import time

from discoagent.config.policy import DOOR_USER, EVERYBODY, Policy
from discoagent.system import accounts

LOOKUPS_SECONDS = 0.5  # after which no further name is looked up


def unknown_listeners(policy: Policy) -> list[str]:
    """Return a warning if `listen` names users or groups that do not exist. This blocks."""
    names = dict.fromkeys(name for _, users in policy.listen for name in users)
    deadline = time.monotonic() + LOOKUPS_SECONDS
    unknown = [repr(it) for it in names if time.monotonic() < deadline and _is_unknown(it)]
    text = f"`listen` of [policy] names {', '.join(unknown)}, which this host does not know"
    return [f"{text}; correct the spelling, and run `discoctl reload`"] if unknown else []


def _is_unknown(name: str) -> bool:
    bare = name.removeprefix("@")
    # A number needs no account, and the door's user may exist only while the door runs.
    if bare.isdecimal() or name in (EVERYBODY, DOOR_USER):
        return False
    try:
        return (accounts.user_named(name) if bare == name else accounts.group_named(bare)) is None
    except accounts.UnansweredError:
        return False
