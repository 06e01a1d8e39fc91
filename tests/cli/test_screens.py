"""Screens of `discoctl` as golden files, for terminals of 80 and of 200 columns.

`python -m tests.cli.test_screens` writes them again after a deliberate change: read the difference.
"""

import io
import os
import re
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from discoagent.cli.output import Printer, width
from discoagent.cli.views import INSTANCES, MEMBERS, SERVICES, When
from discoagent.model.instance import (
    Instance,
    InstanceState,
    Json,
    Lifetime,
    Member,
    MemberState,
    Owner,
    rfc3339,
)

SCREENS = Path(__file__).with_name("screens")
COLUMNS = (80, 200)
SIZES = (3, 200, 10_000)  # instances in a list
NOW = 1_790_000_000
LINES_MAX = 210  # of a longer screen the golden file has the beginning and the end
SERVICES_OF = ("api", "web", "db", "redis-cache", "payments-gateway", "mail")
TAGS = ((), (), ("v2",), ("v2", "blue"), ("primary", "postgres-16", "eu-central-1"))
TROUBLES: tuple[tuple[InstanceState, str, int | None], ...] = (
    ("critical", "http: no answer within 2 s (3x)", None),
    ("maint", "maint: new disk", 3_600),
    ("warning", "exec: exit code 1", None),
    ("pending", "port: not passed yet", None),
    ("critical", "tcp: connection refused (2x)", None),
    ("suspect", "node silent for 2.4 s", None),
    ("draining", "draining: gets no new clients", None),
)


def instances(count: int, *, well: bool = False) -> list[Instance]:
    """Return so many instances, sorted as the agent sorts them; a tenth of them is not passing."""
    found = []
    for number in range(count):
        service = SERVICES_OF[number % len(SERVICES_OF)]
        port = 8_000 + number % 1_000
        state: InstanceState = "passing"
        reason, left = None, None
        if number % 10 == 1 and not well:
            state, reason, left = TROUBLES[number // 10 % len(TROUBLES)]
        until = None if left is None else rfc3339(1000 * (NOW + left))
        age = (7, 95, 4_000, 90_000, 40_000_000)[number % 5] + number
        found.append(
            Instance(
                service=service,
                id=f"{service}-{port}",
                node=f"host-{number // 25 + 1}",
                address=f"10.0.{number // 250}.{number % 250 + 1}",
                port=port,
                tags=() if well else TAGS[number % len(TAGS)],
                meta={},
                state=state,
                lifetime=Lifetime("process", pid=812 + number),
                owner=Owner(1000, 812 + number, "/usr/bin/python3.11", f"{service}.service"),
                checks=(),
                registered_at=rfc3339(1000 * (NOW - age)),
                updated_at=rfc3339(1000 * (NOW - 7)),
                ref=f"host-{number // 25 + 1}.{NOW}.{number}",
                maint={"reason": "new disk", "until": until} if state == "maint" else None,
                reason=reason,
            )
        )
    return sorted(found, key=lambda it: (it.service, it.id, it.node))


def members() -> list[Member]:
    """Return nodes in all states, this one first."""
    known: tuple[tuple[str, MemberState, int, float | None], ...] = (
        ("host-1", "alive", 0, 0.0),
        ("host-2", "alive", 340, 0.128),
        ("host-3.eu-central-1.example.net", "suspect", 2_400, 12.4),
        ("host-4", "restarting", 3_100, None),
        ("host-5", "down", 86_000, None),
    )
    return [
        Member(name, NOW, f"10.0.0.{at}:7800", state, 25, heard, rtt, "0.1.0")
        for at, (name, state, heard, rtt) in enumerate(known, 1)
    ]


def screens(columns: int, sizes: tuple[int, ...] = SIZES) -> Iterator[str]:
    """Yield what a terminal of this width shows, after the command."""

    def screen(
        title: str, call: str, *args: object, chosen: str = "table", utc: bool = False
    ) -> str:
        out = io.StringIO()
        getattr(Printer(chosen, cells=columns, when=When(NOW, utc=utc), out=out), call)(*args)
        lines = out.getvalue().splitlines()
        assert all(width(line) <= columns for line in lines) or chosen == "wide"
        if len(lines) > LINES_MAX:
            lines = [*lines[:20], f"[{len(lines) - 30} more lines]", *lines[-10:]]
        return "\n".join([f"$ discoctl {title}", *lines, ""])

    counts: list[Json] = [
        {"service": "api", "total": 3, "usable": 2, "states": {"passing": 2, "critical": 1}},
        {"service": "db", "total": 1, "usable": 1, "states": {"passing": 1}},
    ]
    yield screen("list", "many", instances(3, well=True), INSTANCES)
    for count in sizes:
        yield screen(f"list --all  # {count}", "many", instances(count), INSTANCES)
    yield screen("list --all -o wide  # 3", "many", instances(3), INSTANCES, chosen="wide")
    troubled = [it for it in instances(100) if it.reason]
    yield screen("list --all  # 8", "many", troubled[:8], INSTANCES)
    yield screen("list --all --utc  # 8", "many", troubled[:8], INSTANCES, utc=True)
    yield screen("get db", "instance", next(it for it in troubled if it.maint))
    yield screen("members", "many", members(), MEMBERS)
    yield screen("services", "many", counts, SERVICES)


@pytest.mark.parametrize("columns", COLUMNS)
@pytest.mark.parametrize(
    "sizes", [SIZES[:-1], pytest.param(SIZES, marks=pytest.mark.soak)], ids=str
)
def test_screens(columns: int, sizes: tuple[int, ...], utc_as_local: None) -> None:
    """No screen differs from its golden file, and no line is longer than the terminal."""
    golden = (SCREENS / f"{columns}.txt").read_text(encoding="utf-8")
    for size in set(SIZES) - set(sizes):
        golden = re.sub(rf"(?s)\$ discoctl list --all  # {size}\n.*?\n\n", "", golden, count=1)

    assert "\n".join(screens(columns, sizes)).splitlines() == golden.splitlines()


def test_names_are_shortened_before_an_ipv4_address():
    name, address = "payment-gateway-of-the-shop", "110.120.214.201"
    instance = replace(
        instances(1, well=True)[0], service=name, id=name, node=name, address=address, port=18443
    )
    out = io.StringIO()

    Printer("table", cells=80, when=When(NOW), out=out).many([instance], INSTANCES)

    assert f" {address}:18443 " in out.getvalue()


if __name__ == "__main__":
    os.environ["TZ"] = "UTC"
    time.tzset()
    SCREENS.mkdir(exist_ok=True)
    for each in COLUMNS:
        text = "\n".join(screens(each))
        (SCREENS / f"{each}.txt").write_text(text, encoding="utf-8")
