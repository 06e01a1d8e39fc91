"""The manual's page `outputs`, from the JSON schemas."""

import json
from collections.abc import Iterator

from discoagent.cli.commands.schema import SUFFIX, schemas
from discoagent.model.instance import Json

SHOWN = ("instance", "event", "member", "error")
BEGIN = """# JSON outputs: instances, events, members and errors

Every command that prints data does it in JSON with `-o json`, and one value a line with `-o jsonl`. Later releases only add fields.
**`discoctl schema COMMAND` prints the JSON schema of any output,** with the meaning of each field, also of the nested values that this page only names.
COMMAND is one word, such as `keys` for `keys status`. Times are RFC 3339, in UTC with milliseconds.

An empty or negative result has the exit code 1, but no [error](#error). Then stderr may have remarks in plain text."""  # noqa: E501


def page() -> str:
    """Return the main values as Markdown. A field within another is named as `nodes.state`."""
    parts = [BEGIN]
    for name in SHOWN:
        schema = schemas()[name]
        rows = [(f"`{field}`", kind, text) for field, kind, text in fields(schema)]
        parts.append(f"## {name}\n\n{schema['title']}.")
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
        if "enum" in schemas()[name]:
            return _choices(schemas()[name])
        return f"[{name}](#{name})" if name in SHOWN else name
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


def _markdown_table(rows: list[tuple[str, ...]]) -> Iterator[str]:
    """Yield the lines of a table; the first row has the titles."""
    for number, row in enumerate(rows):
        yield f"| {' | '.join(cell.replace('|', chr(92) + '|') for cell in row)} |"
        if number == 0:
            yield f"|{' --- |' * len(row)}"
