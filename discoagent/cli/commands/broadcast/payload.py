"""Reads the payload of `broadcast` from the command line or from stdin."""

import json
from typing import IO

from discoagent.api import rules
from discoagent.errors import InvalidRequest
from discoagent.model.instance import Json
from discoagent.system.text_files import TextFileError, read_stream


def from_stdin(stream: IO[bytes]) -> Json:
    """Return the payload in a stream, however an editor has saved it. Raises InvalidRequest."""
    try:
        return from_argument(read_stream(stream, "stdin"))
    except TextFileError as error:
        raise _invalid(str(error)) from None


def from_argument(text: str) -> Json:
    """Return the payload in a text. Raises InvalidRequest."""
    text = text.removeprefix("\N{BYTE ORDER MARK}")  # as in "$(cat FILE)"
    if not text.strip():
        # Not taken for {}: the program that was to write the payload has probably failed.
        raise _invalid("is empty; give a JSON object, or leave out the argument to send {}")
    try:
        return rules.payload(json.loads(text), "payload")
    except json.JSONDecodeError as error:
        cause = error.msg.removesuffix(" at").removesuffix(" starting")
        raise _invalid(
            f"invalid JSON at line {error.lineno}, column {error.colno}: "
            f"""{cause[0].lower()}{cause[1:]}; give an object such as '{{"key": "users"}}'"""
        ) from None
    except RecursionError:
        raise _invalid(f"must be nested at most {rules.META_DEPTH_MAX} deep") from None
    except InvalidRequest:
        raise
    except ValueError:  # Python reads no integer of thousands of digits
        raise _invalid("has an integer of more than 64 bits") from None


def _invalid(problem: str) -> InvalidRequest:
    return InvalidRequest(f"payload: {problem}", field="payload")
