"""The rule for the name that keeps one application's topics apart from another's."""

import re

from discoagent.api.rules import refuse

NAME = r"[A-Za-z0-9._-]{1,64}"
# These carry the messages for all users of an application. A single process's has a random name.
FRAMEWORK_TOPIC = re.compile(rf"channels:{NAME}:(?:all|readers)|socketio:{NAME}")


def checked_name(value: object, field: str) -> str:
    """Return a prefix or a channel. Raises InvalidRequest.

    It has no colon, so that no pattern of the policy for one application matches another.
    """
    if not isinstance(value, str) or not re.fullmatch(NAME, value):
        refuse(field, "1 to 64 letters, digits or -_.", value)
    return str.__str__(value)
