"""The command line that starts a module of this installation in another process."""

import sys


def module_command(module: str) -> list[str]:
    """Return the command that runs a module.

    The programs of the .deb or .rpm ignore PYTHONPATH and the current directory, and their child
    processes must do so too.
    """
    return [sys.executable, *(["-I"] if sys.flags.isolated else []), "-m", module]
