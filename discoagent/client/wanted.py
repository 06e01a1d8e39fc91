"""Names the goal of a wait in its timeout, where "2 of 2 instances" would read as a success."""


def wanted_text(count: int, *, gone: bool) -> str:
    """Return the end of the error's message; nothing for the usual goal of one instance."""
    if gone:
        return ", while waiting for all to be gone"
    return f", while waiting for {count} usable instances" if count > 1 else ""
