"""The manual's page `outputs`, from the JSON schemas."""

import json
from collections.abc import Iterator

from discoagent.cli.commands.schema import OUTPUTS, SHAPES, SUFFIX, JsonOutput, schemas
from discoagent.model.instance import Json


def page() -> str:
    """Return all outputs as Markdown: a table of the commands, and one of the fields of each value.

    Fields of a value within another one have its name in front: `nodes.state`.
    """
    begin = (
        "# JSON outputs: the fields of each command\n\n"
        "All commands that print data do it in JSON with `-o json`, and one "
        "value a line with `-o jsonl`. Later versions only add fields. `discoctl schema COMMAND` "
        "prints the JSON schema of an output, for programs.\n\n"
        "An empty or negative result, as of `list`, `presence` or `doctor`, has the exit code 1 "
        "but no [error](#error). Then stderr may have remarks in plain text."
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
