"""The instances of this node under names that `[policy]` would now refuse to their owners."""

import asyncio
from collections.abc import Iterable

from discoagent.agent.findings import Finding, State
from discoagent.agent.host import credentials
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.user_names import NamesUnknownError
from discoagent.core.entry import Entry, Kind
from discoagent.errors import AgentUnavailable
from discoagent.model.instance import is_of_a_file, unpack_owner

LOOKUP_SECONDS = 1.5  # for the groups of all owners
NO_GROUP = -1  # an entry has no gid, so only the groups of its user count
ADVICE = (
    "they stay until they end: deregister them, or add their names letter for letter to "
    "`register` in [policy] and run `discoctl reload`"
)


async def examine_names(privileges: Privileges, entries: Iterable[Entry]) -> list[Finding]:
    """Return a warning for each service and user with such instances."""
    if not privileges.policy.register:
        return []
    held: dict[tuple[str, int], list[Entry]] = {}
    for entry in entries:
        if entry.kind is Kind.SERVICE and not is_of_a_file(entry.owner):
            held.setdefault((entry.name, unpack_owner(entry.owner).uid), []).append(entry)
    end = asyncio.get_running_loop().time() + LOOKUP_SECONDS
    findings = []
    for (service, uid), same in sorted(held.items()):
        await asyncio.sleep(0)  # there may be thousands, and as many patterns
        # Root registers for the processes of other users, such as containers, under any name.
        by_owner = any(credentials.process_of(it.owner) is None for it in same)
        if why := await _refusal(privileges, service, uid, end, by_owner=by_owner):
            names = ", ".join(sorted(f"{service}/{it.id}" for it in same))
            text = f"uid {uid} has {names}, but may not register {service}: {why}"
            findings.append(Finding("policy", State.WARNING, text, ADVICE))
    return findings


async def _refusal(
    privileges: Privileges, service: str, uid: int, end: float, *, by_owner: bool
) -> str | None:
    """Return why a user is refused a name; None also if its groups are not known by `end`."""
    owner = ClientCredentials(uid, NO_GROUP, 0, in_container=False)
    while True:
        try:
            if why := privileges.refusal(owner, service):
                return why if by_owner else None
            return privileges.further_refusal(owner, service)
        except NamesUnknownError as unknown:
            left = end - asyncio.get_running_loop().time()
            done, _ = await asyncio.wait([unknown.known], timeout=max(left, 0))
            if not done:
                return None  # `UserNames` reports a lookup that hangs
        except AgentUnavailable:
            return None
