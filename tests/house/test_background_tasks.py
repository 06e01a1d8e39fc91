"""A task that nobody awaits is started by `system.background`, so that its failure is noticed."""

import ast
from collections import Counter
from pathlib import Path

import pytest

from tests.house.project import PACKAGE, nodes, python_files

pytestmark = pytest.mark.thorough

STARTERS = {"create_task", "ensure_future", "Task", "run_coroutine_threadsafe"}
LIBRARY = {"adapters", "client"}  # these never end the process of an application
# The number of other starts in each file, and why their failures are noticed.
EXEMPT = {
    "agent/operator/doctor.py": (1, "the examination awaits it"),
    "agent/peers/known_peers.py": (1, "a TaskGroup awaits them"),
    "agent/peers/reachability.py": (1, "their creator awaits them"),
    "agent/peers/seeds.py": (2, "a request to join awaits them, or ends by its timeout"),
    "doors/containers/reconciler.py": (1, "the next round reads their results"),
    "doors/dns/waiting.py": (1, "it answers one query, which must not end the door"),
    "doors/follower.py": (1, "`run` awaits them"),
    "doors/http/traffic.py": (1, "the requests that share the call await it"),
    "doors/program.py": (1, "`until_first` awaits them"),
    "doors/remote.py": (1, "the requests that share the call await it"),
    "doors/xds/dispatcher.py": (1, "a TaskGroup awaits them"),
    "doors/xds/server.py": (1, "a TaskGroup awaits it"),
    "phoenix/logouts.py": (1, "it logs any exception, and retries"),
    "phoenix/session.py": (3, "they serve one connection, which must not end the server"),
}


def unsupervised_starts(path: Path) -> int:
    """Return the number of calls in a file that start a task, except within `supervised(…)`."""
    calls = [it for it in nodes(path) if isinstance(it, ast.Call)]
    supervised = [it.args[0] for it in calls if name_of(it) == "supervised"]
    return sum(name_of(it) in STARTERS and it not in supervised for it in calls)


def name_of(call: ast.Call) -> str | None:
    return getattr(call.func, "attr", None) or getattr(call.func, "id", None)


def test_each_task_is_supervised_or_exempt():
    """Use `start_task` for a new task. If it is awaited or a connection's own, add it to EXEMPT."""
    found = Counter()
    for path in python_files("discoagent"):
        name = path.relative_to(PACKAGE)
        if name.parts[0] not in LIBRARY and (count := unsupervised_starts(path)):
            found[str(name)] = count

    assert dict(found) == {name: count for name, (count, _) in EXEMPT.items()}
