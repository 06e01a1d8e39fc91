"""The depth of a parsed value. Parsers accept depths at which `repr` and msgpack fail."""


def is_deeper(value: object, levels: int) -> bool:
    """Return whether lists and dicts are nested in more than so many levels."""
    level = [value]
    for _ in range(levels + 1):
        nested = [it for it in level if isinstance(it, list | dict)]
        if not nested:
            return False
        level = [inner for it in nested for inner in (it.values() if isinstance(it, dict) else it)]
    return True
