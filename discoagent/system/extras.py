"""The optional libraries, which the extras of this package install."""

import importlib
import shlex
import sys
from importlib.util import find_spec

OPTIONAL = {
    "aiohttp": "aiohttp>=3.12",
    "dns": "dnspython>=2.6",
    "grpclib": "grpclib>=0.4.8,<0.5",
    "httpx": "httpx>=0.28",
    "jinja2": "jinja2>=3.1",
    "re2": "google-re2>=1.1.20240702",
    "requests": "requests>=2.32.3",
}
"""The requirements of the extras, by the module that is imported."""
OF_DOORS = {"containers": "aiohttp", "dns": "dns", "http": "aiohttp"}
"""The module that each door needs."""


def missing(module: str) -> str | None:
    """Return None if an optional library is installed, else a sentence with the command for it.

    The command installs the library for this interpreter.
    """
    importlib.invalidate_caches()  # it may have been installed since
    if find_spec(module) is not None:
        return None
    tool = [sys.executable, "-m", "pip", "install"]
    if find_spec("pip") is None:
        tool = ["uv", "pip", "install", "--python", sys.executable]
    requirement = OPTIONAL[module]
    return f"{requirement.partition('>')[0]} is missing: run {shlex.join([*tool, requirement])}"
