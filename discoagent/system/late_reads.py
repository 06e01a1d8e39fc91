"""Files that a program reads while it serves, above all the libraries that it imports late.

A start waits for its disk. Within `guarding`, a read that hangs fails instead, and with it only the
request that needs it.
"""

import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from importlib.machinery import ExtensionFileLoader, ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Any

from discoagent.errors import AgentUnavailable
from discoagent.system.stall_guard import StallError, StallGuard
from discoagent.system.troubles import Troubles

STALL_SECONDS = 1.0  # for one file, which may have to be compiled


_reads = StallGuard(STALL_SECONDS)
# Python holds one lock for all imports while it finds a module. A thread that hung with it would
# block the event loop's next import. So the threads of other guards also use this one for imports.
_modules = StallGuard(STALL_SECONDS)
_stalls = Troubles("disk")


class StalledReadError(AgentUnavailable, OSError):
    """A read hangs. It refuses a request, and is an OSError like other failures of an import."""


def guarded[T](what: str, read: Callable[[], T]) -> T:
    """Return the result of `read`. Within `guarding`, raise StalledReadError if it hangs."""
    return _limited(_reads, what, read)


def _limited[T](guard: StallGuard, what: str, read: Callable[[], T]) -> T:
    if _Finder not in sys.meta_path:
        return read()
    try:
        return guard.call(read)
    except StallError as error:
        text = f"{what} cannot be read: its disk has given {error}"
        _stalls.report(None, text, "repair the disk or the mount")
        raise StalledReadError(text) from None


@contextmanager
def guarding() -> Iterator[None]:
    """Limit the wait for each import, and for each read of `guarded`, during a block."""
    _swap(PathFinder, _Finder)
    try:
        yield
    finally:
        _swap(_Finder, PathFinder)


def _swap(former: Any, finder: Any) -> None:
    sys.meta_path[:] = [finder if it is former else it for it in sys.meta_path]


class _Finder(PathFinder):
    """Finds and reads modules in the guard's thread. Their code runs in the importing one."""

    @classmethod
    def find_spec(
        cls, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        return _limited(_modules, f"the module {fullname}", partial(_find, fullname, path, target))


def _find(name: str, path: Sequence[str] | None, target: ModuleType | None) -> ModuleSpec | None:
    spec = PathFinder.find_spec(name, path, target)
    if spec is not None and spec.origin is not None:
        if type(spec.loader) is SourceFileLoader:
            spec.loader = _Loader(name, spec.origin)
        elif type(spec.loader) is ExtensionFileLoader:
            # dlopen holds Python's lock, so no thread helps. It now finds the file in memory.
            Path(spec.origin).read_bytes()
    return spec


class _Loader(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType | None:
        return _limited(_modules, f"the module {fullname}", partial(super().get_code, fullname))
