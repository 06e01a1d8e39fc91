"""The packages of npm that tests use. `.ci/npm` installs them into the virtual environment."""

import shutil
import sys
from pathlib import Path

import pytest

MODULES = Path(sys.prefix) / "node_modules"


def _package(name: str) -> Path:
    if not (MODULES / name).is_dir():
        pytest.skip(f"needs npm's package {name}: run .ci/npm")
    return MODULES / name


def environment_with(*packages: str) -> dict[str, str]:
    """Return the variables with which `node` finds these packages; skip if anything is missing."""
    if shutil.which("node") is None:
        pytest.skip("needs node")
    for name in packages:
        _package(name)
    return {"NODE_PATH": str(MODULES)}


@pytest.fixture
def phoenix_js() -> Path:
    """Return Phoenix's client for a <script>, which defines `Phoenix`; phoenix.mjs is beside it."""
    return _package("phoenix") / "priv/static/phoenix.js"


@pytest.fixture
def node_environment() -> dict[str, str]:
    """Return the variables with which `node` finds the packages consul, phoenix and ws."""
    return environment_with("consul", "phoenix", "ws")


@pytest.fixture(scope="session")
def socketio_environment() -> dict[str, str]:
    """Return the variables with which `node` finds the package socket.io-client."""
    return environment_with("socket.io-client")
