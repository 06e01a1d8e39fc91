"""The schemas of the OpenAPI document."""

import json
import re

from discoagent.cli.commands.schema import SUFFIX, schemas, type_name

STRING, INTEGER, BOOLEAN = {"type": "string"}, {"type": "integer"}, {"type": "boolean"}
OBJECT = {"type": "object", "additionalProperties": True}
WEIGHT = INTEGER | {"minimum": 0, "maximum": 65_535}
CHECK = {
    "description": "a string as for `discoctl register --check`, or an object as in a service file",
    "oneOf": [STRING, OBJECT],
}
# Code generators fail on conditions, and ours only say which fields of an event are null.
LEFT_OUT = ("$schema", "allOf", "if", "then", "else")


def ref(name):
    """Return a reference to a schema, by the name of its file."""
    return {"$ref": f"#/components/schemas/{type_name(name)}"}


def array(items):
    """Return the schema of an array."""
    return {"type": "array", "items": items}


def used_by(value):
    """Return all schemas to which a part of the document leads, by their names."""
    known = {
        type_name(name): _converted(it) | {"title": type_name(name), "description": it["title"]}
        for name, it in (schemas() | _of_the_door()).items()
    }
    known["Error"]["description"] = "An error; `code` is the exit code that `discoctl` would have"
    used = {}
    while new := set(re.findall(r"#/components/schemas/(\w+)", json.dumps([value, used]))) - {
        *used
    }:
        used |= {name: known[name] for name in new}
    return dict(sorted(used.items()))


def _converted(value):
    """Return a schema in the subset that code generators read, and open to further fields."""
    if isinstance(value, list):
        return [_converted(it) for it in value]
    if not isinstance(value, dict):
        return value
    kept = {
        key: _converted(it)
        for key, it in value.items()
        if key not in LEFT_OUT and (key, it) != ("additionalProperties", False)
    }
    if kept.get("type") == "array":
        kept.setdefault("items", {})
    if "$ref" not in kept:
        return kept
    file, _, field = kept.pop("$ref").partition("#/properties/")
    name = file.removesuffix(SUFFIX)
    return (_converted(schemas()[name]["properties"][field]) if field else ref(name)) | kept


def _object(title, required, **properties):
    return {"title": title, "type": "object", "properties": properties, "required": required}


def _of_the_door():
    """Return the schemas that no command of `discoctl` prints."""
    instance = schemas()["instance"]["properties"]
    same = ("port", "tags", "meta", "display_name", "tagged_addresses", "tag_override")
    return {
        "registration": _object(
            "A lease, which ends unless it is renewed within `ttl`",
            ["ttl"],
            ttl=STRING | {"description": "a duration, such as `30s`"},
            address=STRING | {"description": "where to connect to; by default the node's address"},
            **{name: instance[name] for name in same},
            weights={
                "type": "object",
                "description": "the instance's share of requests in each state",
                "properties": {"passing": WEIGHT | {"minimum": 1}, "warning": WEIGHT},
                "required": ["passing", "warning"],
            },
            checks=array(CHECK),
            keep_checks=BOOLEAN | {"description": "keep the checks that the instance already has"},
        ),
        "new-check": _object("A health check to add", ["check"], check=CHECK),
        "broadcast": _object(
            "A message to send", ["topic", "event"], topic=STRING, event=STRING, payload=OBJECT
        ),
        "scrape-target": _object(
            "A target for `http_sd_configs` of Prometheus",
            ["targets", "labels"],
            targets=array(STRING),
            labels={"type": "object", "additionalProperties": STRING},
        ),
        "discovery-request": _object(
            "Envoy's request for the endpoints of services",
            [],
            resource_names=array(STRING),
            type_url=STRING,
            version_info=STRING,
        ),
        "discovery-response": _object(
            "A `ClusterLoadAssignment` of Envoy for each service",
            ["version_info", "type_url", "resources"],
            version_info=STRING,
            type_url=STRING,
            resources=array(OBJECT),
        ),
    }
