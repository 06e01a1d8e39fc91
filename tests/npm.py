"""The packages of npm that tests use. `.ci/npm` installs them into the virtual environment."""

import shutil
import subprocess
import sys
from functools import cache
from pathlib import Path

import pytest

MODULES = Path(sys.prefix) / "node_modules"
NODE_MAJOR_MIN = 26


@cache
def _has_node() -> bool:
    if shutil.which("node") is None:
        return False
    version = subprocess.check_output(["node", "--version"], text=True)
    return int(version.removeprefix("v").partition(".")[0]) >= NODE_MAJOR_MIN


def _require_node() -> None:
    if not _has_node():
        pytest.skip(f"missing: ['node>={NODE_MAJOR_MIN}']")


def _package(name: str) -> Path:
    _require_node()  # npm comes with it
    if not (MODULES / name).is_dir():
        pytest.skip(f"needs npm's package {name}: run .ci/npm")
    return MODULES / name


def environment_with(*packages: str) -> dict[str, str]:
    """Return the variables with which `node` finds these packages; skip if anything is missing."""
    _require_node()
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
