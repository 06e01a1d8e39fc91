"""`bundle` packs the agent's state for outsiders."""

import io
import shlex
import sys
import tarfile
import time
from collections.abc import Callable, Iterable
from typing import Any

import click

from discoagent.cli import output
from discoagent.cli.command import GlobalOptions, subcommand
from discoagent.client._sync.client import Disco
from discoagent.client.versions import versions
from discoagent.errors import DiscoError
from discoagent.model.instance import Instance, Json, JsonView, Member
from discoagent.model.redaction import EXEC, HIDDEN, join_program
from discoagent.system import output_files

PUBLIC_CHECK_FIELDS = ("kind", "state", "flapping", "interval_ms")
Part = Callable[[Disco], Any]


@subcommand(
    "bundle",
    example="discoctl bundle\ndiscoctl bundle - | tar tz",
    exits={6: "FILE exists already; it is not changed"},
)
@click.argument("file", required=False, metavar="[FILE]")
def bundle(options: GlobalOptions, file: str | None) -> int:
    """Pack the state of the agent into one file for a bug report.

    The file is a gzipped tar with the status, metrics, settings, members, instances and findings of
    `discoctl doctor`. It has names, addresses, tags, labels and maintenance reasons, and the names
    of programs. It has no log, keys, tokens or meta values, no arguments or error output of join
    commands, and no URLs, headers, commands or output of health checks.

    FILE is discoagent-NODE-TIME.tar.gz by default, and must not exist yet; `-` writes to stdout.
    """
    printer = options.printer()
    with options.disco() as disco:
        node = disco.ping()["node"]
        parts = {name: _taken(part, disco) for name, part in PARTS.items()}
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
    path = file or f"discoagent-{node}-{stamp}.tar.gz"
    packed = _packed(f"discoagent-{node}-{stamp}", parts)
    if path == "-":
        sys.stdout.buffer.write(packed)
        return 0
    output_files.create(path, packed, mode=0o600)  # only operators may see the settings
    printer.value({"file": path, "bytes": len(packed)}, [("", path)])
    return 0


def _taken(part: Part, disco: Disco) -> str:
    """Return one part as text; if the agent cannot give it, the error."""
    try:
        value = part(disco)
    except DiscoError as error:
        value = {"error": error.kind}  # its message may quote a file
    return value if isinstance(value, str) else output.dump(value, indent=2)


def _checks(checks: Iterable[JsonView]) -> list[Json]:
    return [{key: it[key] for key in PUBLIC_CHECK_FIELDS if key in it} for it in checks]


def _instance(instance: Instance) -> Json:
    value = instance.to_json()
    if instance.reason and (instance.checks or instance.node_checks):
        value["reason"] = HIDDEN  # it may quote a part of a check's command or options
    return value | {
        "meta": dict.fromkeys(instance.meta, HIDDEN),
        "checks": _checks(instance.checks),
        "node_checks": _checks(instance.node_checks),
    }


def _member(member: Member) -> Json:
    return member.to_json() | {"checks": _checks(member.checks)}


def _join_entry(entry: str) -> str:
    kind, _, command = entry.partition("=")
    return join_program(shlex.split(command.strip())[0]) if f"{kind.strip()}=" == EXEC else entry


def _settings(disco: Disco) -> Json:
    settings: Json = dict(disco.settings())
    settings["join"] = [_join_entry(it) for it in settings["join"]]
    settings["warnings"] = [HIDDEN for _ in settings.get("warnings", ())]
    return settings


PARTS: dict[str, Part] = {
    "versions.json": lambda disco: {**versions()._asdict(), "agent": disco.status()["version"]},
    "status.json": Disco.status,
    "settings.json": _settings,
    "members.json": lambda disco: [_member(it) for it in disco.members()],
    "services.json": lambda disco: disco.services(),
    "instances.json": lambda disco: [_instance(it) for it in disco.list(all=True)],
    "doctor.json": lambda disco: [it._asdict() for it in disco.examine(public=True)],
    "metrics.txt": lambda disco: disco.metrics(),
}


def _packed(directory: str, parts: dict[str, str]) -> bytes:
    raw = io.BytesIO()
    with tarfile.open(fileobj=raw, mode="w:gz") as tar:
        for name, text in parts.items():
            content = text.encode()
            member = tarfile.TarInfo(f"{directory}/{name}")
            member.size, member.mode, member.mtime = len(content), 0o600, int(time.time())
            tar.addfile(member, io.BytesIO(content))
    return raw.getvalue()
