"""Two nodes of discoagent or of Consul, alike in names, addresses and labels."""

import ctypes
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.agent import preloaded
from tests.agent.harness import scratch_directory, start_agent
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor, ask
from tests.doors.programs import CLONE_NEWNET
from tests.lab import netlab
from tests.processes import Running
from tests.waiting import wait_until

NODES = {
    "a": ("127.0.0.1", {"rack": "1", "zone": "east"}),
    "b": ("127.0.0.2", {"rack": "2", "zone": "east"}),
}
TOKEN = "0b8f6c1e-52d7-4a39-9e44-7c1d2f3a5b60"
OFFLINE = {"CHECKPOINT_DISABLE": "1"}  # HashiCorp's programs would ask for updates


class System(NamedTuple):
    """`http`: the port of each node, and under `guarded` one that needs TOKEN.

    `dns`: the port of b. `files`: the definition files of a.
    """

    http: dict[str, int]
    dns: int
    files: Path
    targets: dict[str, str]


@contextmanager
def own_network() -> Iterator[None]:
    """Move this thread, and what it starts, into a network that has nothing but loopback."""
    if lacking := netlab.missing():
        pytest.skip(f"missing: {', '.join(lacking)}")
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net", "rb") as former, pytest.MonkeyPatch.context() as patch:
        if libc.unshare(CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "unshare")
        try:
            patch.setattr(preloaded, "in_use", False)  # a fork would be in the former network
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            assert libc.setns(former.fileno(), CLONE_NEWNET) == 0


@contextmanager
def check_targets() -> Iterator[dict[str, str]]:
    """Run targets.py, and yield its ports."""
    with Running([sys.executable, "-m", "tests.doors.beside_consul.targets"]) as program:
        ports = program.line("^ports (.*)")[1].split()
        yield dict(zip(("HTTP", "HTTPS", "GRPC", "GRPCS"), ports, strict=True))


@contextmanager
def http_doors(directory: Path) -> Iterator[dict[str, int]]:
    """Run the two agents with `discoagent-http`, and yield the ports of that."""
    with ExitStack() as stack:
        http, seeds = {}, []
        for node, (address, labels) in NODES.items():
            (directory / node / "services.d").mkdir(parents=True)
            config = directory / node / "agent.toml"
            config.write_text('[http]\ndatacenter = "dc1"\n')
            flags = ["--config", str(config)]
            settings = {f"labels.{name}": value for name, value in labels.items()}
            agent = start_agent(
                directory, node, bind=f"{address}:0", join=seeds, settings=settings, arguments=flags
            )
            seeds = [stack.enter_context(agent).bind]
            http[node] = stack.enter_context(HttpDoor(agent.socket, *flags)).port
        _wait_acquainted(http)
        yield http


@contextmanager
def discoagent() -> Iterator[System]:
    """Run two agents with their doors."""
    with (
        scratch_directory() as directory,
        http_doors(directory) as http,
        DnsDoor(str(directory / "b.sock"), "--config", str(directory / "b/agent.toml")) as dns,
        _guarded_door(directory) as guarded,
        check_targets() as targets,
    ):
        ports = http | {"guarded": guarded.port}
        yield System(ports, dns.ready().port, directory / "a/services.d", targets)


def _guarded_door(directory: Path) -> HttpDoor:
    (token := directory / "token").touch(0o600)
    token.write_text(TOKEN)
    variables = {"DISCOAGENT_HTTP__TOKEN_FILE": str(token)}
    return HttpDoor(str(directory / "b.sock"), variables=variables)


@contextmanager
def consul() -> Iterator[System]:
    """Run a server and a client, on fixed ports: call it within `own_network`."""
    http = {"a": 8500, "b": 8501}
    roles = {
        "a": {"ports": {"dns": -1, "grpc": -1}},
        "b": {
            "ports": {"http": http["b"], "grpc": -1},
            "server": False,
            "retry_join": [NODES["a"][0]],
            "retry_interval": "200ms",
        },
    }
    with scratch_directory() as directory, ExitStack() as stack:
        for node, (address, labels) in NODES.items():
            (directory / node).mkdir()
            settings = {"disable_update_check": True, "node_name": node, "node_meta": labels}
            settings["data_dir"] = str(directory / f"{node}.state")
            (directory / node / "agent.json").write_text(json.dumps(settings | roles[node]))
            flags = ["-dev", "-bind", address, "-config-dir", str(directory / node)]
            stack.enter_context(Running(["consul", "agent", *flags, "-log-level=warn"], OFFLINE))
        guarded = stack.enter_context(_guarded_consul(directory))
        _wait_acquainted(http)
        stack.enter_context(_fixed_coordinates(http))
        ports = http | {"guarded": guarded}
        yield System(ports, 8600, directory / "a", stack.enter_context(check_targets()))


@contextmanager
def _fixed_coordinates(http: dict[str, int]) -> Iterator[None]:
    """Keep Consul's nodes apart, for `near`.

    Its agents send their own coordinates every 15 to 30 s. On a busy machine these may put a node
    further from itself than from the other one, so ours are set again and again.
    """
    ended = threading.Event()

    def keep() -> None:
        while not ended.is_set():
            for place, node in enumerate(NODES):
                point = {"Vec": [place / 100] * 8, "Error": 1, "Adjustment": 0, "Height": 1e-5}
                body = {"Node": node, "Coord": point}
                assert ask(http[node], "/v1/coordinate/update", "PUT", body).status == 200
            ended.wait(1)

    with ThreadPoolExecutor(1) as thread:
        keeping = thread.submit(keep)
        try:
            yield
        finally:
            ended.set()
    keeping.result()


@contextmanager
def _guarded_consul(directory: Path) -> Iterator[int]:
    """Run a cluster of its own, because Consul has ACLs for all nodes or none; yield its port."""
    port, tokens = 8502, {"master": TOKEN, "agent": TOKEN}
    settings = {
        "disable_update_check": True,
        "ports": {"http": port, "dns": -1, "grpc": -1},
        "primary_datacenter": "dc1",
        "acl": {"enabled": True, "default_policy": "deny", "tokens": tokens},
    }
    (config := directory / "guarded.json").write_text(json.dumps(settings))

    def knows_the_token() -> bool:
        with suppress(OSError):  # it does not listen yet
            return ask(port, f"/v1/acl/token/self?token={TOKEN}").status == 200
        return False

    flags = ["-dev", "-bind", "127.0.0.3", "-config-file", str(config), "-log-level=warn"]
    with Running(["consul", "agent", *flags], OFFLINE):
        wait_until(knows_the_token)
        yield port


def _wait_acquainted(http: dict[str, int]) -> None:
    def has_all_labels(port: int) -> bool:
        with suppress(OSError, ValueError):  # it does not listen yet, or has no leader
            nodes = ask(port, "/v1/catalog/nodes").json
            return sum("rack" in (it["Meta"] or {}) for it in nodes) == len(NODES)
        return False

    wait_until(lambda: all(map(has_all_labels, http.values())))
