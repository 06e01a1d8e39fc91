"""Reads and runs requests.txt, whose head explains the format.

As root, `python -m tests.doors.beside_consul.table` writes the real Consul's answers into it.
"""

import json
import re
import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from string import Template
from typing import Any
from urllib.parse import quote

import dns.exception
import dns.message
import dns.query
import dns.rcode

from tests.doors.beside_consul import systems
from tests.doors.beside_consul.systems import System
from tests.doors.door import Answer, ask
from tests.waiting import DEADLINE, wait_until

FILE = Path(__file__).with_name("requests.txt")
SETTLED = 2.5  # seconds after a change in which Consul runs a check and updates its catalog
REAPED = 120  # seconds in which Consul deregisters what is critical
BLOCKED = 0.3  # seconds: the `wait` of the table's blocking queries
LONG = {
    "LONG_TAG": "rule=" + "||".join(f"Host(`shop-{it}.example.test`)" for it in range(10)),
    "MANY_TAGS": json.dumps([f"t{it}" for it in range(70)]),
}

# By port. On a busy machine, the last of all cases' writes at once would wait too long: 504.
_writing = defaultdict(threading.Lock)


@dataclass
class Step:
    """A request, Consul's answer, and ours where it is meant to differ."""

    lines: list[str]
    consul: list[str] = field(default_factory=list)
    ours: list[str] = field(default_factory=list)
    reason: str = ""

    @property
    def request(self) -> str:
        return " ".join(it.strip() for it in self.lines)

    @property
    def reads(self) -> bool:
        return _addressed(self.request)[1].startswith(("GET", "DNS"))


def _addressed(request: str) -> tuple[str, str]:
    """Return the name of the port that gets a request, and the request without it."""
    found = re.fullmatch(r"(b|guarded): (.*)", request)
    return (found[1], found[2]) if found else ("a", request)


@dataclass
class Case:
    """Steps that run in order, on services that no other case has."""

    title: str
    steps: list[Step] = field(default_factory=list)

    @property
    def alone(self) -> bool:
        return self.title.endswith("(alone)")

    @property
    def slow(self) -> bool:
        return self.title.endswith("(slow)")


def read() -> tuple[str, list[Case]]:
    """Return the head of the file, and its cases."""
    head, *texts = FILE.read_text(encoding="utf-8").split("\n== ")
    cases = []
    for text in texts:
        title, *lines = text.strip().splitlines()
        cases.append(Case(title))
        steps = cases[-1].steps
        for line in lines:
            if line.startswith("  > "):
                steps[-1].consul.append(line[4:])
            elif line.startswith("  ! "):
                answer, _, reason = line[4:].partition("  # ")
                steps[-1].ours.append(answer)
                steps[-1].reason += reason
            elif line.startswith(" "):
                steps[-1].lines.append(line)
            else:
                steps.append(Step([line]))
    return head, cases


def _written(case: Case) -> Iterator[str]:
    yield f"\n== {case.title}"
    for step in case.steps:
        yield from step.lines
        yield from (f"  > {it}" for it in step.consul)
        yield from (f"  ! {it}  # {step.reason}" for it in step.ours[:1])
        yield from (f"  ! {it}" for it in step.ours[1:])


class Client:
    """Sends the requests of one case, and reduces each answer to the lines that are compared."""

    def __init__(self, system: System) -> None:
        self._system = system
        self._variables = LONG | system.targets | {"TOKEN": systems.TOKEN}

    def send(self, step: Step) -> list[str]:
        try:
            return self._send(step)
        except (OSError, ValueError, AssertionError, dns.exception.Timeout) as error:
            return [repr(error)]  # a difference of this case; the others go on

    def _send(self, step: Step) -> list[str]:
        node, text = _addressed(Template(step.request).safe_substitute(self._variables))
        verb, rest = text.split(" ", 1)
        port = self._system.http[node]
        match verb:
            case "DNS":
                return _records(self._system.dns, *rest.split())
            case "GET":
                return self._get(port, *rest.split(" | "))
            case "FILE":
                name, content = rest.split(" ", 1)
                (self._system.files / name).write_text(content)
            case "EXHAUSTED":
                ask(int(self._system.targets["HTTP"]), f"/exhausted{rest}")
            case "GONE":
                wait_until(lambda: time.sleep(0.5) or self._get(port, rest) == ["404"], REAPED)
            case _:
                path, _, body = rest.partition(" ")
                with _writing[port]:
                    answer = ask(port, f"/v1/{path}", verb, body.encode())
                if answer.status >= HTTPStatus.INTERNAL_SERVER_ERROR:  # shown if the test fails
                    print(f"{verb} {path}: {answer.status} {answer.body!r}")
                return [str(answer.status)]
        return []

    def _get(self, port: int, path: str, shown: str = "") -> list[str]:
        began = time.monotonic()
        answer = ask(port, "/v1/" + quote(path, safe="/?&=%:"))
        waited = time.monotonic() - began >= BLOCKED
        headers = {name.lower(): value for name, value in answer.headers.items()}
        self._variables["HASH"] = headers.get("x-consul-contenthash", "")
        self._variables["INDEX"] = f"{float(headers.get('x-consul-index', 0)):.14g}"
        if shown == "waited":
            lines = [_word(waited)]
        elif shown == "hash in header":
            lines = [_word(answer.status == 200 and answer.json["ContentHash"] == self._hash)]
        else:
            lines = _shown(answer, shown)
        return [str(answer.status), *lines]

    @property
    def _hash(self) -> str | None:
        return self._variables["HASH"] or None


def _shown(answer: Answer, shown: str) -> list[str]:
    if shown == "text":
        return [answer.body.decode().strip()]
    if not shown or answer.status not in (200, 429, 503):
        return []
    path, _, columns = shown.removesuffix(" in order").rpartition(": ")
    rows = [
        " ".join(_word(_at(row, it.split("."))) for it in columns.split())
        for row in _flat(_at(answer.json, path.split(".") if path else []))
    ]
    return rows if shown.endswith(" in order") else sorted(rows)


def _at(value: Any, path: Sequence[str]) -> Any:
    if not path or value is None:
        return value
    key, *rest = path
    if key == "#":
        return len(value)
    if key == "?":
        return type(value).__name__
    if isinstance(value, list):
        return sorted((_at(it, path) for it in value), key=_word)
    if key == "*":
        return _at(list(value.values()), rest)
    return sorted(value) if key == "~" else _at(value.get(key), rest)


def _flat(value: Any) -> list[Any]:
    if isinstance(value, list):
        return [row for it in value for row in _flat(it)]
    return [] if value is None else [value]


def _word(value: Any) -> str:
    if value in (None, "", [], {}):
        return "-"
    if isinstance(value, str) and re.fullmatch(r"\S+", value):
        return value
    return json.dumps(value, sort_keys=True, separators=(",", ":"))


def _records(port: int, kind: str, name: str) -> list[str]:
    query = dns.message.make_query(name, kind)
    answer = dns.query.udp(query, "127.0.0.1", port=port, timeout=DEADLINE)
    found = [it for each in answer.answer for it in each if each.rdtype == query.question[0].rdtype]
    if kind == "SRV":
        texts = [f"weight {it.weight} port {it.port}" for it in found]
    else:  # Consul gives each node a label of its own
        texts = [str(it) for it in found if "consul-network-segment" not in str(it)]
    return [dns.rcode.to_text(answer.rcode()), *sorted(texts)]


def differences(system: System, case: Case, *, ours: bool) -> list[str]:
    """Run a case. A read is repeated until it has the answer, since changes take time to spread."""
    client, found = Client(system), []
    for step in case.steps:
        expected = (ours and step.ours) or step.consul
        until = time.monotonic() + (DEADLINE if step.reads and not found else 0)
        while (got := client.send(step)) != expected and time.monotonic() < until:
            time.sleep(0.1)
        if got != expected:
            found.append(f"{step.request}\n  expected {expected}\n  got      {got}")
    return found


def run(cases: Sequence[Case], each: Callable[[Case], Any]) -> dict[str, Any]:
    """Return the result of each case by its title. Those marked `alone` run first, in turn.

    A change of the node updates each of its instances. With those of all other cases, it can exceed
    the door's timeout on a busy machine.
    """
    results = {it.title: each(it) for it in cases if it.alone}
    together = [it for it in cases if not it.alone]
    with ThreadPoolExecutor(len(together)) as threads:
        results |= zip((it.title for it in together), threads.map(each, together), strict=True)
    return results


def _record(system: System, case: Case) -> None:
    client, settled = Client(system), True
    for step in case.steps:
        if step.reads and not settled:
            time.sleep(SETTLED)
        step.consul, settled = client.send(step), step.reads


def main() -> None:
    head, cases = read()
    with systems.own_network(), systems.consul() as system:
        run(cases, lambda case: _record(system, case))
    lines = [line for case in cases for line in _written(case)]
    FILE.write_text(head + "\n".join(lines) + "\n", encoding="utf-8")


if __name__ == "__main__":
    main()
