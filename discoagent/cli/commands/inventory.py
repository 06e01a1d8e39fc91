"""`forget --unless-listed`: an inventory, such as a cloud's, says which hosts are gone for good."""

import os
import select
import subprocess
import time
from bisect import bisect_left
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import NamedTuple

from discoagent.cli import views
from discoagent.cli.shell import killed_with_children
from discoagent.client import Disco
from discoagent.errors import DiscoError, NoInstance, shorten
from discoagent.model.results import ForgetResult

LISTING_SECONDS = 60.0
LISTING_BYTES_MAX = 4 * 1024 * 1024
NAMES_SHOWN = 5
UNKNOWN_NODE = 0  # in place of an incarnation
# In concatenated files, a byte order mark or a part in UTF-16 would hide only some of the names.
_WITHOUT_MARKS = str.maketrans("\N{BOM}\N{REPLACEMENT CHARACTER}", "  ", "\0")


class UnsoundListingError(DiscoError):
    """The command has failed, or its output cannot be complete."""

    code = 1
    default_kind = "listing"


class NoPeerError(DiscoError):
    """The agent knows too little of its cluster to judge a listing."""

    code = 5
    default_kind = "alone"


class Listing:
    """Host names in any letter case. `a` equals `a.example`, but `a.fra` is not `a.ams`."""

    def __init__(self, output: bytes) -> None:
        self._names = set(output.decode(errors="replace").translate(_WITHOUT_MARKS).lower().split())
        self._sorted = sorted(self._names)

    def __contains__(self, node: str) -> bool:
        name = node.lower()
        at = bisect_left(self._sorted, f"{name}.")
        if at < len(self._sorted) and self._sorted[at].startswith(f"{name}."):
            return True
        while name and name not in self._names:
            name = name.rpartition(".")[0]
        return bool(name)


class _Survey(NamedTuple):
    candidates: dict[tuple[str, int], ForgetResult]  # by node and incarnation
    alive: set[str]


def forget_unlisted(
    disco: Disco, list_hosts: Callable[[], bytes], *, dry_run: bool
) -> Iterator[ForgetResult]:
    """Forget and yield the nodes that are absent before and after `list_hosts`, and not listed."""
    before = _survey(disco)
    if not (before.candidates or dry_run):  # so a calm fleet does not call its cloud
        return
    listing = Listing(list_hosts())
    after = _survey(disco)
    if omitted := sorted(it for it in before.alive & after.alive if it not in listing):
        more = f" and {len(omitted) - NAMES_SHOWN} more" if len(omitted) > NAMES_SHOWN else ""
        raise UnsoundListingError(
            "nothing is forgotten: CMD must print the name of each host that exists, but omits "
            f"the alive {views.words(omitted[:NAMES_SHOWN])}{more}"
        )
    for node, incarnation in sorted(before.candidates.keys() & after.candidates.keys()):
        if node in listing:
            continue
        if dry_run:
            yield after.candidates[node, incarnation]
        else:
            with suppress(NoInstance):  # it has just returned, or another host was faster
                yield disco.forget(node, if_absent=incarnation)


def _survey(disco: Disco) -> _Survey:
    holders = {it["node"] for it in disco.traffic()["rules"] if it["action"] == "turn"}
    members = disco.members()
    alive = {it.node for it in members if it.state == "alive"}
    if disco.partial or len(alive) < 2:
        cause = "is not ready yet" if disco.partial else "has no alive peer"
        raise NoPeerError(f"nothing is forgotten: this agent {cause}")
    candidates: dict[tuple[str, int], ForgetResult] = {
        (it.node, it.incarnation): {"node": it.node, "state": it.state}
        for it in members
        if it.state in ("down", "left") and not it.instances
    }
    for node in holders.difference(it.node for it in members):
        candidates[str(node), UNKNOWN_NODE] = {"node": str(node), "state": "down"}
    return _Survey(candidates, alive)


def output_of(command: Sequence[str]) -> bytes:
    """Return what a command prints. Raises UnsoundListingError unless it succeeds in its limits."""
    deadline = time.monotonic() + LISTING_SECONDS
    try:
        with killed_with_children(command, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            output = _read(process.stdout.fileno(), deadline)
            code = process.wait(max(deadline - time.monotonic(), 0.0))
    except TimeoutError, subprocess.TimeoutExpired:
        cause = f"has not ended within {LISTING_SECONDS:g} s"
    except OverflowError:
        cause = f"has printed more than {LISTING_BYTES_MAX >> 20} MiB"
    except OSError as error:
        cause = f"cannot be started: {error.strerror}"
    else:
        if code == 0:
            return output
        cause = f"has failed with exit code {code}" if code > 0 else f"has ended by signal {-code}"
    raise UnsoundListingError(f"nothing is forgotten: {shorten(command[0])} {cause}")


def _read(pipe: int, deadline: float) -> bytes:
    output = bytearray()
    while len(output) <= LISTING_BYTES_MAX:
        left = deadline - time.monotonic()
        if left <= 0 or not select.select([pipe], [], [], left)[0]:
            raise TimeoutError
        if not (chunk := os.read(pipe, 1 << 16)):
            return bytes(output)
        output += chunk
    raise OverflowError
