"""`schema`: the JSON schemas of all outputs, for programs that read them.

The files in `schemas/` are the promise that the tests check, and the source of the manual's page
`outputs`. A field exists forever: new ones are added, none is removed.
"""

import json
from functools import cache
from importlib.resources import files
from typing import Any, NamedTuple

import click

from discoagent.cli import output
from discoagent.cli.command import GlobalOptions, among, subcommand, usage
from discoagent.cli.views import Column, TableView
from discoagent.model.instance import Json

ONE, ARRAY, LINES = "one", "array", "lines"
SHAPES = {ONE: "{}", ARRAY: "array of {}", LINES: "{}, one a line"}
DIALECT = "https://json-schema.org/draft/2020-12/schema"
SUFFIX = ".json"


class JsonOutput(NamedTuple):
    """Output of a command with `-o json`: one value of a schema, an array of them, or lines."""

    usage: str
    schema: str
    shape: str = ONE

    @property
    def command(self) -> str:
        """The name of the command."""
        return self.usage.split()[0]


OUTPUTS = (
    JsonOutput("list", "instance", ARRAY),
    JsonOutput("services", "service", ARRAY),
    JsonOutput("services --all", "known-service", ARRAY),
    JsonOutput("resolve", "instance", ARRAY),
    JsonOutput("resolve --one", "instance"),
    JsonOutput("get", "instance"),
    JsonOutput("watch", "event", LINES),
    JsonOutput("watch --topic", "presence-event", LINES),
    JsonOutput("wait", "instance", ARRAY),
    JsonOutput("register", "instance"),
    JsonOutput("register --wait-seen", "seen"),
    JsonOutput("update", "instance"),
    JsonOutput("renew", "instance"),
    JsonOutput("check", "instance"),
    JsonOutput("check --node", "check", ARRAY),
    JsonOutput("ttl", "instance"),
    JsonOutput("ttl --node", "check", ARRAY),
    JsonOutput("maint ID", "instance"),
    JsonOutput("maint", "instance", ARRAY),
    JsonOutput("drain ID", "instance"),
    JsonOutput("drain", "instance", ARRAY),
    JsonOutput("drain --dry-run", "drain-plan", ARRAY),
    JsonOutput("deregister", "instance"),
    JsonOutput("presence", "topic", ARRAY),
    JsonOutput("presence TOPIC", "presence"),
    JsonOutput("track", "tracked"),
    JsonOutput("retrack", "tracked"),
    JsonOutput("untrack", "tracked"),
    JsonOutput("broadcast", "sent"),
    JsonOutput("listen", "message", LINES),
    JsonOutput("members", "member", ARRAY),
    JsonOutput("datacenters", "datacenter", ARRAY),
    JsonOutput("status", "status"),
    JsonOutput("join", "joined", ARRAY),
    JsonOutput("leave", "left"),
    JsonOutput("forget", "forgotten"),
    JsonOutput("forget --unless-listed", "forgotten", ARRAY),
    JsonOutput("ping", "ping"),
    JsonOutput("converged", "converged"),
    JsonOutput("traffic list", "traffic"),
    JsonOutput("traffic pause|resume|weight|unweight", "traffic-change"),
    JsonOutput("why NODE", "why"),
    JsonOutput("why ID", "recorded", ARRAY),
    JsonOutput("why --service", "outcome", ARRAY),
    JsonOutput("lookups", "lookups"),
    JsonOutput("history", "recorded", ARRAY),
    JsonOutput("at TIME list", "instance", ARRAY),
    JsonOutput("doctor", "diagnosis", ARRAY),
    JsonOutput("bundle", "bundle"),
    JsonOutput("monitor", "log-line", LINES),
    JsonOutput("log-level", "log-level"),
    JsonOutput("metrics", "metric", ARRAY),
    JsonOutput("dashboard", "bundle"),
    JsonOutput("reload", "reload"),
    JsonOutput("keygen FILE", "key"),
    JsonOutput("keys status", "node-keys", ARRAY),
    JsonOutput("keys install|use|remove", "key-change"),
    JsonOutput("init", "step", ARRAY),
    JsonOutput("install-units", "step", ARRAY),
    JsonOutput("uninstall-units", "step", ARRAY),
    JsonOutput("sim", "sim"),
    JsonOutput("manual", "page", ARRAY),
    JsonOutput("schema", "output", ARRAY),
    JsonOutput("version", "version"),
    JsonOutput("error", "error"),
)
"""All outputs, in the order of `discoctl --help`; `error`: of any command, on stderr."""


@cache
def schemas() -> dict[str, Json]:
    """Return all schemas by name. A `$ref` in them names another one, such as `instance.json`."""
    found = (it for it in (files("discoagent.cli") / "schemas").iterdir())
    texts = {it.name.removesuffix(SUFFIX): it.read_text(encoding="utf-8") for it in found}
    return {name: json.loads(texts[name]) for name in sorted(texts)}


def schema_of(command: str) -> Json:
    """Return the schema of a command's output; it is complete without any other file."""
    shown = [it for it in OUTPUTS if it.command == command]
    used: dict[str, Json] = {}
    forms = [_form(it, used) for it in shown]
    title = "The error of any command" if command == "error" else f"discoctl {command} -o json"
    whole: Json = {"$schema": DIALECT, "title": title}
    whole |= forms[0] if len(forms) == 1 else {"anyOf": forms}
    return {**whole, "$defs": dict(sorted(used.items()))}


def _form(it: JsonOutput, used: dict[str, Json]) -> Json:
    """Return the schema of one form of a command's output, and add to `used` what it refers to."""
    inner = _complete({"$ref": f"{it.schema}{SUFFIX}"}, used)
    about = f"discoctl {it.usage}"
    if it.shape == ARRAY:
        return {"description": about, "type": "array", "items": inner}
    return {"description": f"{about}: each line" if it.shape == LINES else about, **inner}


def _complete(value: Any, used: dict[str, Json]) -> Any:
    """Return a part of a schema whose references lead into `$defs`, where `used` collects them.

    It permits further fields, which a later version may have.
    """
    if isinstance(value, list):
        return [_complete(each, used) for each in value]
    if not isinstance(value, dict):
        return value
    return {
        key: _referred(it, used) if key == "$ref" else _complete(it, used)
        for key, it in value.items()
        if key != "$schema" and (key, it) != ("additionalProperties", False)
    }


def type_name(schema: str) -> str:
    """Return the name of a schema as that of a class, such as `PresenceEvent`."""
    return schema.title().replace("-", "")


def _referred(reference: str, used: dict[str, Json]) -> str:
    file, _, inside = reference.partition("#")
    name = file.removesuffix(SUFFIX)
    if name not in used:
        used[name] = {}  # so that a schema may refer to itself
        found = _complete(schemas()[name], used)
        # Code generators name a type after its title.
        used[name] = found | {"title": type_name(name), "description": found["title"]}
    return f"#/$defs/{name}{inside}"


# -- the command -----------------------------------------------------------------------------------

VIEW: TableView[JsonOutput] = TableView(
    (
        Column("COMMAND", lambda it: it.usage),
        Column("OUTPUT", lambda it: SHAPES[it.shape].format(it.schema)),
        Column("MEANING", lambda it: str(schemas()[it.schema]["title"])),
    ),
    name=lambda it: it.command,
    to_json=JsonOutput._asdict,
    none="no outputs",
)


@subcommand(
    "schema",
    example="discoctl schema\ndiscoctl schema list > list.schema.json\ndiscoctl schema error",
    formats=output.NAMED,
)
@click.argument(
    "command",
    required=False,
    metavar="[COMMAND]",
    shell_complete=among(dict.fromkeys(it.command for it in OUTPUTS)),
)
def schema(options: GlobalOptions, command: str | None) -> int:
    """Print the JSON schema of what a command prints with -o json.

    Programs can check an output with it, or generate types from it. It stays valid: later versions
    only add fields. COMMAND is one word, such as `keys` for `keys status`. Without it: a table of
    all outputs.
    """
    printer = options.printer()
    if command is None:
        printer.many(OUTPUTS, VIEW)
        return 0
    if all(it.command != command for it in OUTPUTS):
        usage(f"{command}: no such output; `discoctl schema` lists all", "command")
    printer.line(output.dump(schema_of(command), indent=None if printer.format == "jsonl" else 2))
    return 0
