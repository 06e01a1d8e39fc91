"""The two clients: one method layer, written once, with the same names and the same whole help."""

import ast
import inspect
import re
import subprocess
import sys
import textwrap
from collections.abc import Callable

import pytest

from discoagent import aio, client
from discoagent.aio import AsyncDisco
from discoagent.client import Disco
from tests.tools import unasync

TWINS = [(getattr(client, name.removeprefix("Async")), getattr(aio, name)) for name in aio.__all__]
BOTH = [each for twins in TWINS for each in twins]
RETURN_AT_ONCE = {
    "watch",
    "watch_presence",
    "watch_mixed",
    "watch_keys",
    "listen",
    "monitor",
    "read",
}


def public(of: type) -> list[str]:
    """Return the names that users may use."""
    return [name for name in dir(of) if not name.startswith("_")]


def parameters(of: Callable[..., object]) -> list[tuple[str, object, object]]:
    """Return name, kind and default of each parameter."""
    return [(it.name, it.kind, it.default) for it in inspect.signature(of).parameters.values()]


def test_the_blocking_methods_are_made_from_the_awaited_ones() -> None:
    assert unasync.stale() == [], "run: python -m tests.tools.unasync"


@pytest.mark.parametrize(("blocking", "awaited"), TWINS, ids=[it[1].__name__ for it in TWINS])
def test_names_and_parameters_are_the_same(blocking: type, awaited: type) -> None:
    assert public(awaited) == public(blocking)
    for name in public(blocking):
        mine, theirs = getattr(awaited, name), getattr(blocking, name)
        if callable(theirs):
            assert parameters(mine) == parameters(theirs), name
            assert inspect.iscoroutinefunction(mine) is (name not in RETURN_AT_ONCE), name


@pytest.mark.parametrize("of", BOTH, ids=lambda of: of.__name__)
def test_everything_public_has_help(of: type) -> None:
    parts = {name: getattr(of, name) for name in public(of)}

    bare = [name for name, it in parts.items() if not inspect.getdoc(it)]
    assert [name for name in bare if not inspect.ismemberdescriptor(parts[name])] == []


@pytest.mark.parametrize(
    "of", [Disco, AsyncDisco, client.Registration, aio.AsyncRegistration, client.Track]
)
def test_the_help_of_a_method_is_whole(of: type) -> None:
    """It explains each argument and shows an example, in which the method is called."""
    for name in public(of):
        method = getattr(of, name)
        if not callable(method):
            continue
        text = inspect.getdoc(method) or ""
        explained = re.findall(r"^    (\w+): ", text.partition("Args:")[2], re.MULTILINE)
        missing = set(inspect.signature(method).parameters) - {"self", *explained}
        example = textwrap.dedent(text.partition("Example:\n")[2])

        assert missing == set(), name
        assert f".{name}(" in example, name
        compile(example, name, "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        assert ("await " in example or "async for" in example) is (of.__name__[:5] == "Async")


@pytest.mark.parametrize("of", [Disco, AsyncDisco])
def test_help_and_errors_name_the_class_of_the_user(of: type) -> None:
    """A user never sees that the class is made of parts."""
    assert [name for name in public(of) if name not in vars(of)] == []
    with pytest.raises(TypeError, match=rf"^{of.__name__}\.register\(\) missing 1 "):
        of.register(None)  # type: ignore[attr-defined]


def test_the_first_name_loads_the_blocking_library_without_asyncio_and_zmq() -> None:
    program = """
import sys
for line in ("import discoagent.client", "from discoagent import Check", "import discoagent.aio"):
    exec(line)
    print(*(name in sys.modules for name in ("discoagent.client.library", "asyncio", "zmq")))
"""
    ran = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    )

    assert ran.stdout.splitlines() == ["False False False", "True False False", "True True False"]


@pytest.mark.parametrize("module", [aio, client])
def test_a_name_that_there_is_not(module: object) -> None:
    with pytest.raises(AttributeError, match="AsyncNothing"):
        _ = module.AsyncNothing  # type: ignore[attr-defined]
