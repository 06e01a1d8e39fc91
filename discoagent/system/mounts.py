"""DISCO_TRUST_MOUNTS=1, with which the modes and owners of files cause no refusal or warning.

In a container the engine chooses them, and there is no other user to keep out. This is a variable
and no setting, because the files with the settings are checked before they are read.
"""

import os
from functools import cache

from discoagent.system import capabilities

VARIABLE = "DISCO_TRUST_MOUNTS"


def are_trusted() -> bool:
    """Return whether this process accepts files of any mode and owner."""
    return os.environ.get(VARIABLE) == "1" and _privilege() is None


def warnings() -> list[str]:
    """Return a warning if the variable is set and ignored."""
    value = os.environ.get(VARIABLE) or "0"
    if value not in ("0", "1"):
        return [f"{VARIABLE} is ignored: it must be 1 or 0, not {value[:40]!r}"]
    if value == "1" and (privilege := _privilege()):
        text = (
            f"{VARIABLE} is ignored, because this process {privilege} and so can become other "
            "users; run it as an ordinary user without capabilities, or unset the variable"
        )
        return [text]
    return []


@cache
def _privilege() -> str | None:
    """Return what lets this process become other users, if anything does.

    Such an agent runs each stored check as its owner, so a planted file could name any user.
    """
    if 0 in os.getresuid():
        return "runs as root"
    return "has CAP_SETUID" if capabilities.have(capabilities.CAP_SETUID) else None
