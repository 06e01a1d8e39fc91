"""Each file with a key is on the disk, with its name, before the key is used."""

import os
from pathlib import Path

import pytest

from discoagent.agent.keyring import Keyring
from discoagent.config.config import Config
from discoagent.core.messages import KeyRing
from discoagent.model.cluster_key import ClusterKey, write_new
from discoagent.store.files import make_directory


def test_key_files_are_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    synced = []

    def fsync(descriptor: int) -> None:
        path = Path(os.readlink(f"/proc/self/fd/{descriptor}"))
        synced.append((path.name, sorted(os.listdir(path)) if path.is_dir() else path.read_bytes()))

    monkeypatch.setattr(os, "fsync", fsync)
    key, state = tmp_path / "cluster.key", tmp_path / "state"

    write_new(key, ClusterKey.new())
    make_directory(state)
    keyring = Keyring(Config("a", key_file=str(key)), state, lambda: 0)
    keyring.load_node_key()
    keyring.merge(KeyRing(0, "", frozenset({ClusterKey.new().secret})))

    assert synced == [
        ("cluster.key", key.read_bytes()),
        (tmp_path.name, ["cluster.key"]),
        (tmp_path.name, ["cluster.key", "state"]),
        ("node.key", keyring.keys.node.secret),
        ("state", ["node.key"]),
        ("keyring.new", (state / "keyring").read_bytes()),
        ("state", ["keyring", "node.key"]),
    ]
