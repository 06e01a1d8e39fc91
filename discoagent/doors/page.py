"""The page that shows a cluster: one document, served by the HTTP door or saved with its data.

It is `page.html` with the style and the scripts in `dashboard`. The content security policy allows
these by their hashes, and nothing else: no markup in a service's name could run or load anything.
"""

import base64
import hashlib
import json
import pkgutil
from collections.abc import Mapping
from functools import cache
from typing import Any, NamedTuple

# These take a view and a time, and return data. They use neither the document nor the clock.
PURE_SCRIPTS = (
    "text.js",
    "model.js",
    "verdict.js",
    "headline.js",
    "rules.js",
    "turns.js",
    "shares.js",
    "feed.js",
    "filter.js",
)
# All scripts share one scope, and run in this order.
SCRIPTS = (
    *PURE_SCRIPTS,
    "state.js",
    "elements.js",
    "render.js",
    "view-header.js",
    "view-headline.js",
    "view-rules.js",
    "view-services.js",
    "view-nodes.js",
    "view-feed.js",
    "view-detail.js",
    "view-strip.js",
    "view-tip.js",
    "input.js",
    "requests.js",
    "stream.js",
    "sources.js",
    "main.js",
)


def _read(name: str) -> str:
    data = pkgutil.get_data("discoagent.doors", name)  # it may be in a zip file
    assert data is not None
    return data.decode()


# Read at the import, because an upgrade replaces the files under a running door.
_HTML = _read("page.html")
_STYLE = _read("dashboard/style.css")
_SCRIPT = "\n".join(['"use strict";', *(_read(f"dashboard/{name}") for name in SCRIPTS)])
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
    `history`, `why` and `traffic` as `discoctl -o json` prints them; `why` by node, and `traffic`
    None if it is unknown.
    """
    text = json.dumps(data, ensure_ascii=False, separators=(",", ":")).replace("<", "\\u003c")
    before, tag, after = _page(connect="'none'").html.partition(_DATA)
    return f"{before}{tag}{text}{after}"


def _page(connect: str) -> HtmlPage:
    policy = (
        f"{_PLACE}; style-src '{_hash(_STYLE)}'; script-src '{_hash(_SCRIPT)}'; img-src data:; "
        f"connect-src {connect}; base-uri 'none'; form-action 'none'"
    )
    html = (
        _HTML.replace(f'content="{_PLACE}"', f'content="{policy}"')
        .replace("<style></style>", f"<style>{_STYLE}</style>")
        .replace("<script></script>", f"<script>{_SCRIPT}</script>")
    )
    return HtmlPage(html, policy)


def _hash(text: str) -> str:
    return f"sha256-{base64.b64encode(hashlib.sha256(text.encode()).digest()).decode()}"
