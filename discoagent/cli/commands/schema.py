"""`schema`: the JSON schemas of all outputs, for programs that read them.

The files in `schemas/` are the promise that the tests check; `page` makes a page for people of
them. A field exists forever: new ones are added, none is removed.
"""

import json
from collections.abc import Iterator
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
    JsonOutput("ping", "ping"),
    JsonOutput("converged", "converged"),
    JsonOutput("why NODE", "why"),
    JsonOutput("why ID", "recorded", ARRAY),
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


def _referred(reference: str, used: dict[str, Json]) -> str:
    file, _, inside = reference.partition("#")
    name = file.removesuffix(SUFFIX)
    if name not in used:
        used[name] = {}  # so that a schema may refer to itself
        used[name] = _complete(schemas()[name], used)
    return f"#/$defs/{name}{inside}"


# -- for people ------------------------------------------------------------------------------------


def page() -> str:
    """Return all outputs as Markdown: a table of the commands, and one of the fields of each value.

    Fields of a value within another one have its name in front: `nodes.state`.
    """
    begin = (
        "# JSON outputs\n\nAll commands that print data do it in JSON with `-o json`, and one "
        "value a line with `-o jsonl`. Later versions only add fields. `discoctl schema COMMAND` "
        "prints the JSON schema of an output, for programs."
    )
    commands: list[tuple[str, ...]] = [
        ("Command", "Output"),
        *((f"`discoctl {it.usage}`", _linked(it)) for it in OUTPUTS if it.command != "error"),
        ("any command that fails, on stderr", "[error](#error)"),
    ]
    parts = [begin, "\n".join(_markdown_table(commands))]
    for name, schema in schemas().items():
        rows = [(f"`{field}`", kind, text) for field, kind, text in fields(schema)]
        parts.append(f"## {name}\n\n{schema['title']}.{_values(schema)}")
        if rows:
            parts.append("\n".join(_markdown_table([("Field", "Type", "Meaning"), *rows])))
    return "\n\n".join(parts) + "\n"


def fields(schema: Json, within: str = "") -> Iterator[tuple[str, str, str]]:
    """Yield name, type and meaning of each field of a schema, also of the values within it."""
    found: dict[str, list[Json]] = {}  # a value of several forms may have a field in each
    for form in (schema, *schema.get("oneOf", ())):
        for name, inner in form.get("properties", {}).items():
            found.setdefault(name, []).append(inner)
    for name, forms in found.items():
        kinds = dict.fromkeys(kind(it) for it in forms)
        yield f"{within}{name}", ", ".join(kinds), forms[0]["description"]
        yield from fields(forms[0].get("items", forms[0]), f"{within}{name}.")


def kind(schema: Json) -> str:
    """Return the type of a value in words, such as `array of [instance](#instance) or null`."""
    if "$ref" in schema:
        name, _, inside = schema["$ref"].partition("#")
        name = name.removesuffix(SUFFIX)
        if inside:
            return kind(schemas()[name]["properties"][inside.rpartition("/")[2]])
        return f"[{name}](#{name})"
    if "oneOf" in schema:
        return " or ".join(kind(each) for each in schema["oneOf"])
    if "enum" in schema or "const" in schema:
        return _choices(schema)
    named = schema.get("type", "value")
    named = named if isinstance(named, list) else [named]
    return " or ".join(_kind_of(schema, each) for each in named)


def _kind_of(schema: Json, named: str) -> str:
    if named == "array" and "items" in schema:
        inner = schema["items"]
        return f"array of {'objects' if 'properties' in inner else kind(inner)}"
    return named


def _choices(schema: Json) -> str:
    words = schema.get("enum", [schema.get("const")])
    return ", ".join(f"`{json.dumps(it) if not isinstance(it, str) else it}`" for it in words)


def _values(schema: Json) -> str:
    """Return a sentence with the possible values of a schema that has no fields."""
    if "properties" in schema or any("properties" in it for it in schema.get("oneOf", ())):
        return ""
    return f" Type: {kind(schema)}."


def _linked(it: JsonOutput) -> str:
    return SHAPES[it.shape].format(f"[{it.schema}](#{it.schema})")


def _markdown_table(rows: list[tuple[str, ...]]) -> Iterator[str]:
    """Yield the lines of a table; the first row has the titles."""
    for number, row in enumerate(rows):
        yield f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in row)} |"
        if number == 0:
            yield f"|{' --- |' * len(row)}"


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
    only add fields. Without COMMAND: a table of all outputs.
    """
    printer = options.printer()
    if command is None:
        printer.many(OUTPUTS, VIEW)
        return 0
    if all(it.command != command for it in OUTPUTS):
        usage(f"{command}: no such output; `discoctl schema` lists all", "command")
    printer.line(output.dump(schema_of(command), indent=None if printer.format == "jsonl" else 2))
    return 0
