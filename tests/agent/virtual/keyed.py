"""Virtual hosts with key files."""

import os

from discoagent import durable
from discoagent.agent.keys.rotation import RING_TIMEOUT
from discoagent.model.cluster_key import ClusterKey
from tests.agent.virtual.agents import virtual_hosts

OLD, NEW, THIRD = (ClusterKey(bytes([it]) * 32) for it in b"onx")
LONG = 3 * RING_TIMEOUT


def unsynced_hosts(monkeypatch):
    """Return `virtual_hosts` whose key rings are written without waiting for the disk."""
    monkeypatch.setattr(durable, "sync_file", lambda file: file.flush())
    monkeypatch.setattr(durable, "sync_directory", lambda _: None)
    return virtual_hosts(monkeypatch)


def write_keys(agent, *keys):
    path = agent.state_dir.with_suffix(".key")
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w") as file:
        file.writelines(it.to_text() for it in keys)
    agent.settings["key_file"] = str(path)


def launch(hosts, node, *keys, join=None):
    """Start a new host. By default all earlier ones are its seeds."""
    seeds = tuple(it.endpoint for it in hosts.agents.values()) if join is None else join
    agent = hosts.add(node)
    agent.settings["join"] = tuple(seeds)
    write_keys(agent, *keys)
    agent.start()
    return agent


def reload_keys(agent, *keys):
    write_keys(agent, *keys)
    return agent.ask("reload")["warnings"]


def key_in_use(agent):
    return agent.ask("status")["key"]


def alive_at(agent):
    return {it["node"] for it in agent.ask("members")["members"] if it["state"] == "alive"}


def change_keys(hosts, agent, action, key, *, force=False):
    """Repeat a command of `discoctl keys` until no node holds it up, and let it spread."""
    text = key.word if action == "install" else key.fingerprint
    hosts.wait_until(
        lambda: not agent.ask("change-keys", action=action, key=text, force=force)["lagging"]
    )
    hosts.wait(1.0)


def rotate(hosts, agent, old, new, *, force=False):
    change_keys(hosts, agent, "install", new)
    change_keys(hosts, agent, "use", new)
    change_keys(hosts, agent, "remove", old, force=force)


def cluster(hosts, nodes, *keys):
    agents = [launch(hosts, it, *keys) for it in nodes]
    hosts.wait(3.0)
    return agents


def have_joined(agents, key):
    nodes = {it.node for it in agents}
    return all(alive_at(it) == nodes and key_in_use(it) == key.fingerprint for it in agents)


def accepted_by(agent):
    """Return the keys with which an agent listens or connects."""
    return set(agent.incarnation.context.keyring.keys.cluster)
