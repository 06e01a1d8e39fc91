"""A cluster of discoagent and one of Consul, as a client of Consul's API sees them."""

import base64
import http.client
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple

from tests.agent.harness import AgentProcess, scratch_directory
from tests.agent.keyed import KeyedCluster
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.waiting import wait_until

SERVERS, AGENTS = 3, 5
PATIENCE = 60  # seconds

Address = tuple[str, int]


class Client:
    """One open connection to Consul's HTTP API; paths are below `/v1/`."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.index = ""
        """The index of the last answer."""
        self._connection = http.client.HTTPConnection(*address, timeout=PATIENCE)
        self.close = self._connection.close

    def send(self, method: str, path: str, body: Any = None) -> None:
        """Send a request."""
        self._connection.request(method, f"/v1/{path}", body and json.dumps(body).encode())

    def receive(self) -> bytes:
        """Return the body of the answer, which must be no error."""
        answer = self._connection.getresponse()
        body = answer.read()
        assert answer.status == 200, (answer.status, body)
        self.index = answer.getheader("X-Consul-Index", "")
        return body

    def get(self, path: str) -> bytes:
        """Read."""
        self.send("GET", path)
        return self.receive()

    def put(self, path: str, body: Any = None) -> None:
        """Write."""
        self.send("PUT", path, body)
        self.receive()


class Host(NamedTuple):
    """A host that answers HTTP and DNS, and its processes by name."""

    http: Client
    dns: Address
    pids: dict[str, int]


class System(NamedTuple):
    """A cluster, of which one host takes the writes and another the reads."""

    writer: Client
    reader: Host
    default_dns: Address  # of a host without tuned settings


@contextmanager
def doors_of(agent: AgentProcess) -> Iterator[Host]:
    """Run both doors beside an agent."""
    with DnsDoor(agent.socket) as dns, HttpDoor(agent.socket) as door:
        pids = {"agent": agent.pid, "HTTP door": door.process.pid, "DNS door": dns.process.pid}
        with closing(Client(("127.0.0.1", door.port))) as client:
            yield Host(client, ("127.0.0.1", dns.ready().port), pids)


@contextmanager
def discoagent() -> Iterator[System]:
    """Run five agents with a cluster key."""
    with (
        KeyedCluster(*"abcde"[:AGENTS]) as cluster,
        HttpDoor(cluster["d"].socket) as door,
        closing(Client(("127.0.0.1", door.port))) as writer,
        doors_of(cluster["e"]) as reader,
    ):
        yield System(writer, reader, reader.dns)


@contextmanager
def consul() -> Iterator[System]:
    """Run three servers and two clients with a gossip key, on Consul's fixed ports.

    They have the Raft timing that Consul recommends for production, and the reader caches DNS.
    """
    hosts = [f"127.0.1.{number + 1}" for number in range(AGENTS)]
    shared = {
        "disable_update_check": True,
        "encrypt": base64.b64encode(os.urandom(32)).decode(),
        "retry_join": hosts[:SERVERS],
        "retry_interval": "1s",
        "log_level": "warn",
        "performance": {"raft_multiplier": 1},
    }
    with scratch_directory() as directory, ExitStack() as stack:
        for place, host in enumerate(hosts):
            role = {"server": True, "bootstrap_expect": SERVERS} if place < SERVERS else {}
            dns = {"dns_config": {"use_cache": host == hosts[-1]}}
            pid = stack.enter_context(_consul_agent(directory / host, shared | role | dns))
        writer, reader = (stack.enter_context(closing(Client((it, 8500)))) for it in hosts[-2:])
        for client in (writer, reader):
            wait_until(lambda client=client: _has_all_nodes(client), PATIENCE)  # type: ignore[misc]
        yield System(writer, Host(reader, (hosts[-1], 8600), {"agent": pid}), (hosts[-2], 8600))


@contextmanager
def _consul_agent(directory: Path, settings: dict[str, Any]) -> Iterator[int]:
    """Run an agent on the address that is the name of its directory."""
    directory.mkdir()
    host, file = directory.name, directory / "consul.json"
    own = {"node_name": host.replace(".", "-"), "bind_addr": host, "client_addr": host}
    file.write_text(json.dumps(settings | own | {"data_dir": str(directory / "data")}))
    command = ["consul", "agent", "-config-file", str(file)]
    environment = os.environ | {"CHECKPOINT_DISABLE": "1"}
    with (
        (directory / "log").open("wb") as log,
        subprocess.Popen(command, stdout=log, stderr=log, env=environment) as process,
    ):
        try:
            yield process.pid
        finally:
            process.kill()


def _has_all_nodes(client: Client) -> bool:
    with suppress(OSError, AssertionError):  # it does not listen yet, or there is no leader
        return len(json.loads(client.get("catalog/nodes"))) == AGENTS
    client.close()
    return False


def definition(service: str, number: int) -> dict[str, Any]:
    """Return the body of a registration, with an address of its own."""
    return {
        "Name": service,
        "ID": f"{service}-{number}",
        "Address": f"10.0.{number // 256 % 256}.{number % 256}",
        "Port": 8080,
        "Tags": ["v2", "blue", "http"],
        "Meta": {"zone": "a", "weight": "10"},
    }
