"""The core reaches nothing: read its source, and run it where there is nothing to reach."""

import ast
import subprocess
import sys

from tests.house.project import ROOT, imports, module_name, nodes, python_files, shown

CORE = python_files("discoagent/core")
# Of the standard library the core names what computes; some of these import os or time themselves.
COMPUTES = {
    "abc",
    "bisect",
    "collections",
    "collections.abc",
    "dataclasses",
    "enum",
    "functools",
    "hashlib",
    "heapq",
    "itertools",
    "math",
    "operator",
    "re",
    "struct",
    "types",
    "typing",
    "zlib",
}
REACHES = {"__import__", "breakpoint", "compile", "eval", "exec", "input", "open", "print"}
WORLD = [
    "asyncio",
    "click",
    "datetime",
    "importlib",
    "io",
    "logging",
    "msgpack",
    "os",
    "pathlib",
    "random",
    "secrets",
    "select",
    "selectors",
    "signal",
    "socket",
    "subprocess",
    "sys",
    "time",
    "uuid",
    "zmq",
]


def test_the_core_only_computes() -> None:
    """At any depth it imports itself and computing modules; no builtin opens, prints or runs."""
    foreign = {
        f"{shown(path)}: {name}"
        for path in CORE
        for name in imports(path)
        if name.partition(".core")[0] != "discoagent" and name not in COMPUTES
    }
    reaching = REACHES | {"__builtins__", "globals", "__loader__", "__spec__"}
    used = {
        f"{shown(path)}:{node.lineno}: {node.id}"
        for path in CORE
        for node in nodes(path)
        if isinstance(node, ast.Name) and node.id in reaching
    }

    assert foreign | used == set()


def test_the_protocol_between_datacenters_only_computes() -> None:
    """Beside the core it needs patterns, and for its codec what `wire` has."""
    allowed = COMPUTES | {"fnmatch", "msgpack", "sys"}
    ours = ("discoagent.core", "discoagent.datacenters", "discoagent.wire")
    foreign = {
        f"{shown(path)}: {name}"
        for path in python_files("discoagent/datacenters")
        for name in imports(path)
        if not name.startswith(ours) and name not in allowed
    }

    assert foreign == set()


def test_the_protocol_of_broadcasts_only_computes():
    allowed = COMPUTES | {"contextlib", "msgpack"}
    ours = tuple(
        f"discoagent.{it}" for it in ("broadcast", "core", "wire", "api", "errors", "quota")
    )
    foreign = {
        f"{shown(path)}: {name}"
        for path in python_files("discoagent/broadcast")
        for name in imports(path)
        if not name.startswith(ours) and name not in allowed
    }

    assert foreign == set()


STORY = """
import sys

root, world, modules = sys.argv[1], *(words.split() for words in sys.argv[2:])
sys.path.insert(0, root)


def guarded(name, importer=None, *rest, real=__import__, **more):
    # The standard library may import anything, and does so lazily in newer versions.
    package = (importer or {}).get("__name__", "").partition(".")[0]
    if name.partition(".")[0] in world and package not in sys.stdlib_module_names:
        raise ModuleNotFoundError(f"import of {name} halted")
    return real(name, importer, *rest, **more)


__builtins__.__import__ = guarded
for name in modules:
    __import__(name)
"""

MEET = """
from discoagent.core.effects import Answer, Send
from discoagent.core.entry import Cause, Entry, Kind, MemberRecord, ReplicaId
from discoagent.core.messages import Envelope
from discoagent.core.replica import Replica
from discoagent.core.timing import Timing

cause = Cause("registered", b"", 0)


def replica(node):
    record = MemberRecord(node + ":1", "0")
    return Replica(node=node, incarnation=1, cluster="c", record=record, timing=Timing(), now=0.0)


here, there = replica("here"), replica("there")
by_endpoint = {"here:1": here, "there:1": there}
by_id = {each.id: each for each in by_endpoint.values()}
mail = [(here, effect) for effect in here.seeds(["there:1"], 0.0)]
entry = Entry(Kind.SERVICE, "web", "web-1", bytes(8), b"body")
mail += [(here, effect) for effect in here.put(entry, cause, 0.0) + here.flush(0.0)]
for turn in range(1000):
    if not mail:
        break
    sender, effect = mail.pop(0)
    match effect:
        case Send(endpoints, message):
            to = [by_endpoint[endpoint] for endpoint in endpoints]
        case Answer(asker, message):
            to = [by_id[asker]]
        case _:
            continue
    for each in to:
        effects = each.receive(Envelope(message, sender.id), 0.0)
        mail += [(each, effect) for effect in effects]
assert [shown.node for shown in there.lookup(Kind.SERVICE, ["web"])] == ["here"]
print("met without a world")
"""


def in_an_empty_world(code: str) -> subprocess.CompletedProcess[str]:
    """Run code after the whole core was imported where nothing of the world can be any more."""
    modules = [module_name(path) for path in CORE]
    return subprocess.run(
        [sys.executable, "-I", "-c", STORY + code, str(ROOT)]
        + [" ".join(words) for words in (WORLD, modules)],
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )


def test_two_replicas_meet_where_there_is_no_world() -> None:
    """The protocol works with no clock, no luck, no system, no socket and no log to be had."""
    prison = in_an_empty_world("import zmq")
    ran = in_an_empty_world(MEET)

    assert "ModuleNotFoundError: import of zmq halted" in prison.stderr
    assert (ran.stdout, ran.stderr) == ("met without a world\n", "")
