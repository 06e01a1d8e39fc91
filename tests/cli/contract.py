"""The schemas of all outputs, and the comparison with an output.

A field of a schema exists forever: new fields are added, none is removed.
"""

import functools
from typing import Any

from jsonschema import Draft202012Validator
from referencing import Registry, Resource

from discoagent.cli.commands import schema


@functools.cache
def schemas() -> dict[str, Any]:
    """Return all schemas, by the names of their files."""
    return {f"{name}.json": value for name, value in schema.schemas().items()}


@functools.cache
def _validator(name: str) -> Draft202012Validator:
    known = [(each, Resource.from_contents(found)) for each, found in schemas().items()]
    return Draft202012Validator(
        schemas()[f"{name}.json"], registry=Registry().with_resources(known)
    )


def faults(value: object, name: str) -> list[str]:
    """Return the differences between a value and its schema."""
    errors = _validator(name).iter_errors(value)
    return [f"{error.json_path}: {error.message}" for error in errors]
