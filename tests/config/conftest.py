"""Keeps the configuration of an installed agent out of these tests."""

import os
from pathlib import Path

import pytest

from discoagent.config import config


@pytest.fixture(autouse=True)
def empty_default_file(monkeypatch):
    monkeypatch.setattr(config, "DEFAULT_FILE", Path(os.devnull))
