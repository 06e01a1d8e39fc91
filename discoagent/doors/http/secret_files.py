"""The files with secrets: the tokens, and the key for TLS. `field` is the setting of a file."""

import errno
from typing import NamedTuple

from discoagent.config.settings import HttpSettings
from discoagent.errors import InvalidRequest
from discoagent.system import file_rights
from discoagent.system.text_files import Errors, TextFileError, read_text

UNIT = "discoagent-http"
TOKEN_BYTES_MAX = 4_096


class Tokens(NamedTuple):
    """The token that permits all requests, and the one that permits only reading."""

    full: str | None
    read: str | None


def load_tokens(settings: HttpSettings) -> Tokens:
    """Return the tokens that are configured. Raises InvalidRequest."""
    full = load_token(settings.token_file, "http.token_file")
    read = load_token(settings.read_token_file, "http.read_token_file")
    if read is not None and read == full:
        raise InvalidRequest(
            f"http.read_token_file: {settings.read_token_file} has the same token as "
            "http.token_file, which permits changes; write another token into it",
            field="http.read_token_file",
        )
    return Tokens(full, read)


def load_token(path: str, field: str) -> str | None:
    """Return the token in a file; None without a file. Raises InvalidRequest."""
    if not path:
        return None
    raw = read_secret(path, field).encode().strip()
    if not raw or len(raw) > TOKEN_BYTES_MAX or not raw.isascii() or len(raw.split()) != 1:
        raise InvalidRequest(
            f"{field}: {path} must contain a token: one word of at most "
            f"{TOKEN_BYTES_MAX} ASCII characters, such as from `openssl rand -hex 32`",
            field=field,
        )
    return raw.decode()


def read_secret(path: str, field: str, errors: Errors = "strict") -> str:
    """Return the text of a file. Raises InvalidRequest, with the remedy for wrong rights."""
    try:
        return read_text(path, errors=errors)
    except TextFileError as error:
        text = f"{field}: cannot read {error}"
        if error.errno == errno.EACCES:
            text += f"; {file_rights.secret_remedy(path, UNIT)}"
        elif remedy := file_rights.hidden_remedy(path):
            text += f"; {remedy}"
        raise InvalidRequest(text, field=field) from None


def exposed(path: str, field: str) -> list[str]:
    """Return a warning if other users of this host may read a file."""
    if not path or not (readers := file_rights.exposure(path)):
        return []
    remedy = file_rights.secret_remedy(path, UNIT)
    return [f"{field}: {path} may be read by {readers}; {remedy}"]
