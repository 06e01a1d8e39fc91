"""The configuration that makes the agents of `dev` several datacenters."""

import json
from pathlib import Path

from discoagent.cli.commands.dev.doors import reserve_port
from discoagent.model.cluster_key import ClusterKey, write_new

GATEWAYS = 2  # of each datacenter, if it has as many agents


class Sites:
    """Datacenters whose first agents are gateways, which export everything to all others."""

    def __init__(self, names: list[str], size: int, directory: Path) -> None:
        """Write the key of the WAN, and reserve the gateways' ports until `close`."""
        self._key_file = directory / "wan.key"
        write_new(self._key_file, ClusterKey.new())
        self._ports = {name: [reserve_port() for _ in range(min(size, GATEWAYS))] for name in names}

    def config(self, name: str, index: int) -> str:
        """Return the configuration of an agent of a datacenter; `index` counts from 0."""
        lines = [f'datacenter = "{name}"']
        own = self._addresses(name)
        if index < len(own):
            lines += [
                "[gateway]",
                f'listen = "{own[index]}"',
                f"key_file = {json.dumps(str(self._key_file), ensure_ascii=False)}",
                'export = ["*"]',
                'export_topics = ["*"]',
            ]
            for other in (it for it in self._ports if it != name):
                addresses = json.dumps(self._addresses(other))
                lines += ["[[gateway.remote]]", f'name = "{other}"', f"addresses = {addresses}"]
        return "".join(f"{line}\n" for line in lines)

    def close(self) -> None:
        """Release the ports."""
        for holders in self._ports.values():
            for holder in holders:
                holder.close()

    def _addresses(self, name: str) -> list[str]:
        return [f"127.0.0.1:{it.getsockname()[1]}" for it in self._ports[name]]
