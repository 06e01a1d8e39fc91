"""Large payloads, in the shapes that cost a receiver the most memory."""

import json

from discoagent.api.rules import PAYLOAD_BYTES_MAX

DEPTH = 60  # just within the limit of nesting


def _nested(wrap, inner):
    for _ in range(DEPTH):
        inner = wrap(inner)
    return inner


def filled(item, size=PAYLOAD_BYTES_MAX):
    """Return a payload with as many copies of an item as fit into so many bytes of JSON."""
    each = len(json.dumps(item, separators=(",", ":"), ensure_ascii=False).encode()) + 1
    return {"": [item] * ((size - len('{"":[]}')) // each)}


NESTED_LISTS = _nested(lambda it: [it], [])
SHAPES = {
    "nested lists": filled(NESTED_LISTS),  # the largest objects for their packed size
    "nested maps": filled(_nested(lambda it: {"": it}, {})),
    "empty maps": filled({}),
    "empty lists": filled([]),
    "short floats": filled(0.5, 14_400),  # the largest batches: two of these do not quite fill one
    "escaped text": filled("\x85" * 1_000),  # the largest as the text of an event
}
