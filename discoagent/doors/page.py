"""The page that shows a cluster: one HTML file, served by the HTTP door or saved with its data.

The content security policy allows the file's own style and script by their hashes, and nothing
else: no markup in the name of a service could run or load anything.
"""

import base64
import hashlib
import json
import pkgutil
import re
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

_HTML = pkgutil.get_data("discoagent.doors", "page.html")  # it may be in a zip file
_PLACE = "default-src 'none'"
_DATA = '<script type="application/json" id="snapshot">'


class HtmlPage(NamedTuple):
    """The page and its content security policy, which a server also sends as a header."""

    html: str
    policy: str


@cache
def live() -> HtmlPage:
    """Return the page without data: it connects to the server that it comes from."""
    return _page(connect="'self'")


def saved(data: Mapping[str, Any]) -> str:
    """Return the page with its data, which needs no connection.

    `data` has `at`, the time in RFC 3339, and `status`, `members`, `datacenters`, `instances`,
    `history` and `why` as `discoctl -o json` prints them; `why` by node.
    """
    text = json.dumps(data, ensure_ascii=False, separators=(",", ":")).replace("<", "\\u003c")
    before, tag, after = _page(connect="'none'").html.partition(_DATA)
    return f"{before}{tag}{text}{after}"


def _page(connect: str) -> HtmlPage:
    assert _HTML is not None
    text = _HTML.decode()
    (style,), (script,) = (
        re.findall(f"<{tag}>(.*?)</{tag}>", text, re.DOTALL) for tag in ("style", "script")
    )
    policy = (
        f"{_PLACE}; style-src '{_hash(style)}'; script-src '{_hash(script)}'; img-src data:; "
        f"connect-src {connect}; base-uri 'none'; form-action 'none'"
    )
    return HtmlPage(text.replace(f'content="{_PLACE}"', f'content="{policy}"'), policy)


def _hash(text: str) -> str:
    return f"sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}"
