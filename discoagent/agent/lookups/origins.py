"""Names the caller of a lookup, with labels whose number stays small over months."""

import re

from discoagent.agent.host import credentials
from discoagent.agent.host.credentials import NOBODY, ClientCredentials
from discoagent.agent.lookups.table import Origin

# Scopes, and the transient services of systemd-run, get a new name each time.
_SERVICE = re.compile(r"(?!run-[rup][0-9a-f]+[-.])([\w:.\\-]+)(?:@(.*))?[.]service", re.ASCII)
# An instance with a digit may be a pid, a counter, or the address of a client.
_is_stable = re.compile(r"[A-Za-z_.-]+").fullmatch


def origin_of(asker: ClientCredentials) -> Origin:
    """Return the systemd service of a client, or else its user. May raise DiscoError."""
    unit = credentials.unit(asker.pid) if asker.pid else None
    return label_of(unit or "") or user_of(asker)


def user_of(asker: ClientCredentials) -> Origin:
    """Return a client's uid; for a container a text, as this host's name for it is a stranger's."""
    if not asker.in_container:
        return asker.uid
    return "container" if asker.uid == NOBODY else f"container (uid {asker.uid})"


def label_of(unit: str) -> str | None:
    """Return the label of a unit; None if its name tells no more than its user."""
    if not (found := _SERVICE.fullmatch(unit)):
        return None
    name, instance = found.groups()
    return unit if instance is None or _is_stable(instance) else f"{name}@.service"
