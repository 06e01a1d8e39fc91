"""Translates between the pids of a container and those of the agent.

All containers have the same numbers, and an unprivileged agent cannot read which namespace a
process is in. But a child is always in its parent's pid namespace, or in one below it. So a
client's ancestors of the same depth share its namespace, and their children have a pid there.
"""

from collections.abc import Iterator
from itertools import islice

from discoagent.agent.host import credentials

SEARCHED_MAX = 512  # processes and threads, because the event loop waits for the search


def outer_pid(client: int, inner: int) -> int | None:
    """Return the agent's pid for the relative that the client knows as `inner`, if there is one."""
    return next((ours for ours, theirs in _relatives(client) if theirs == inner), None)


def inner_pid(client: int, outer: int) -> int | None:
    """Return the pid by which the client knows a process; None if that is no relative of it."""
    return next((theirs for ours, theirs in _relatives(client) if ours == outer), None)


def _relatives(client: int) -> Iterator[tuple[int, int]]:
    return filter(None, islice(_search(client), SEARCHED_MAX))


def _search(client: int) -> Iterator[tuple[int, int] | None]:
    """Yield both pids of the client, its ancestors and their children; None for other work."""
    pid, status = client, credentials.status_of(client)
    depth = len(status.namespace_pids) if status else 0
    lineage = []
    while status is not None and len(status.namespace_pids) == depth:
        yield pid, status.namespace_pids[-1]
        lineage.append(pid)
        pid, status = status.parent, credentials.status_of(status.parent)
    for parent in lineage:
        for children in credentials.children_by_thread(parent):
            for pid in reversed(children):  # the youngest is the most likely
                status = credentials.status_of(pid)
                pids = status.namespace_pids if status and status.parent == parent else []
                yield (pid, pids[depth - 1]) if len(pids) >= depth else None
            yield None
