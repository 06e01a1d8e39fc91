"""The counts of an agent, in forms that tests can compare."""

from discoagent import Disco
from tests.waiting import DEADLINE


def counted(socket, *services):
    """Return (lookups, found none, following) by service and interface."""
    with Disco(socket, timeout=DEADLINE) as disco:
        rows = disco.lookups(*services)["lookups"]
    found = {
        (it["service"], it["via"]): (it["lookups"], it["found_none"], it["following"])
        for it in rows
    }
    assert len(found) == len(rows), rows
    return found
