"""Explains why a program that exists cannot be run: the kernel's error does not name the cause."""

import os
import re
import shutil
import stat
from errno import ENOENT, ENOEXEC

from discoagent.agent.health.command import StartError

FIRST_LINE_BYTES = 256  # as many as the kernel reads
CRLF = "its #! line ends in a carriage return: convert its line ends from CRLF to LF"

_interpreter = re.compile(rb"#![ \t]*([^ \t\n]*)").match


class ScriptError(StartError):
    """A program cannot be run. `reason` has no text of the file, `detail` may."""

    def __init__(self, reason: str, detail: str | None = None) -> None:
        self.reason = reason
        self.detail = detail or reason


def explain(error: OSError, program: str, search_path: str, uid: int | None) -> None:
    """Raise ScriptError if the program's file explains an error. This waits for the disk.

    `uid` is the user that gets the explanation; None: the agent's own.
    """
    if error.errno == ENOEXEC:
        raise ScriptError("it is no program for this host, and does not begin with a #! line")
    if error.errno != ENOENT:
        return
    path = os.path.join("/", program) if "/" in program else shutil.which(program, path=search_path)
    beginning = None if path is None else _beginning(path, uid)
    if beginning is None:
        return
    found = _interpreter(beginning)
    if found is None:
        raise ScriptError("its dynamic loader does not exist")
    if found[1].endswith(b"\r"):
        raise ScriptError(CRLF)
    name = found[1].decode(errors="replace")
    raise ScriptError("its interpreter does not exist", f"its interpreter {name} does not exist")


def is_crlf_complaint(output: str) -> bool:
    """Return whether the `env` of a #! line has not found a name that ends in a carriage return."""
    return re.match(r"(/usr)?(/bin/)?env: .*(\\r|\r)", output) is not None


def _beginning(path: str, uid: int | None) -> bytes | None:
    """Return the first bytes of a regular file that is the user's, or readable for all."""
    try:
        handle = os.open(path, os.O_PATH)  # which does not open a device or a pipe
        try:
            facts = os.fstat(handle)
            readable = uid in (None, 0, facts.st_uid) or facts.st_mode & stat.S_IROTH
            if not (stat.S_ISREG(facts.st_mode) and readable):
                return None
            with open(f"/proc/self/fd/{handle}", "rb") as file:
                return file.read(FIRST_LINE_BYTES)
        finally:
            os.close(handle)
    except OSError:
        return None
