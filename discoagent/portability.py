"""The agent needs Linux. Elsewhere the library imports, and behaves as if no agent were running."""

import os
import sys
from collections.abc import Callable

from discoagent.errors import AgentUnavailable, InvalidRequest

IS_LINUX: bool = sys.platform == "linux"
NEEDS_LINUX = "the agent needs Linux: use a Linux container, a virtual machine or WSL 2"


def require_linux() -> None:
    """Raise AgentUnavailable on any other system."""
    if not IS_LINUX:
        raise AgentUnavailable(NEEDS_LINUX)


def exit_unless_linux(program: str) -> None:
    """End a server on any other system, with the exit code of an invalid configuration."""
    if not IS_LINUX:
        sys.stderr.write(f"{program}: {NEEDS_LINUX}\n")
        sys.exit(InvalidRequest.code)


def after_fork_in_child(callback: Callable[[], object]) -> None:
    """Register a fork handler, if the system can fork."""
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=callback)
