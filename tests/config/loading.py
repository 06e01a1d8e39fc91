"""Writes an agent's configuration files, and loads them as the daemon does."""

from pathlib import Path
from typing import Any

import pytest

from discoagent.config import config
from discoagent.config.config import Config, ConfigError


def load(file: Path | None = None, environ: dict[str, str] | None = None, **flags: Any) -> Config:
    """Load as the daemon does, with only the given flags."""
    return config.load(file, {"node": "n", **flags}, environ or {})


def problems(
    file: Path | None = None, environ: dict[str, str] | None = None, **flags: Any
) -> list[str]:
    """Return the problems of a configuration that must have some."""
    with pytest.raises(ConfigError) as caught:
        load(file, environ, **flags)
    return caught.value.problems


def written(directory: Path, text: str, name: str = "agent.toml") -> Path:
    """Write a file of the configuration and return its path."""
    path = directory / name
    path.parent.mkdir(exist_ok=True)
    path.write_text(text, encoding="utf-8")
    return path
