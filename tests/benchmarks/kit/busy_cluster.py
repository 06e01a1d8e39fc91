"""A keyed cluster around one measured agent, with a generator of steady load."""

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from discoagent.api.protocol import Status
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import NO_DOORS, AgentProcess, Cluster, own_loopback
from tests.agent.keyed import KEY
from tests.benchmarks.kit.load import pause
from tests.benchmarks.kit.programs import Program, program
from tests.benchmarks.kit.steady import JOIN, PROBE, TOPICS, command
from tests.ports import free_port
from tests.releases.running import Code
from tests.waiting import wait_until

CLUSTER = "busy"  # also the name of its datacenter
BYSTANDER, WATCHER, GATEWAY = "bystander", "host with topic watches", "gateway"
AGREEMENT_SECONDS = 120.0


class Setup(NamedTuple):
    """The hosts that make the load, and the role of the measured agent.

    `kind` applies to real hosts; `users` and `instances` to synthetic ones.
    """

    hosts: int = 100
    role: str = BYSTANDER
    real: bool = False
    kind: str = JOIN
    users: int = 10_000
    instances: int = 0


class BusyCluster(NamedTuple):
    """Clients watch on `reader`: the measured agent, or the remote one that reads `datacenter`."""

    agent: AgentProcess
    generator: Program
    reader: AgentProcess
    start_again: Callable[[], AgentProcess]  # the measured agent, after it was stopped
    datacenter: str | None = None
    mirror: Program | None = None

    def wait_agreed(self) -> None:
        """Wait until the agent has every step of every host."""
        wait_until(lambda: pause(0.05) or command(self.generator, "agreed"), AGREEMENT_SECONDS)

    def verify(self) -> None:
        """Assert that the agent and the mirror reach exactly the generator's entries."""
        self.wait_agreed()
        expected = set(command(self.generator, "entries"))
        wrong = expected ^ set(self._entries())
        assert not wrong, f"{len(wrong)} entries differ, such as {min(wrong)}"
        counters = self.agent.status()["counters"]
        assert not any(counters[it] for it in counters if it.endswith(".chain-hash"))
        if (mirror := self.mirror) is not None:
            wait_until(lambda: set(command(mirror, "entries")) == expected)

    def _entries(self) -> Iterator[str]:
        with self.agent.raw() as raw:
            for operation, about in [("list", {}), *(("presence", {"topic": it}) for it in TOPICS)]:
                number = raw.send(operation, **about)
                while (answer := raw.answer_to(number))[1] == Status.MORE:
                    yield from (" ".join(row[:3]) for row in answer[2] if row[0] != PROBE)


@contextmanager
def busy_cluster(code: Code, setup: Setup) -> Iterator[BusyCluster]:
    """Start the cluster without load, and yield it when the agent has the initial state."""
    with Cluster(cluster=CLUSTER, settings=NO_DOORS) as agents, ExitStack() as stack:
        key = agents.directory / "key"
        write_new(key, KEY)

        def start(node: str, *arguments: str, **options: object) -> AgentProcess:
            arguments = ("--key-file", str(key), *arguments)
            return agents.start(node, arguments=arguments, tree=code.root, **options)

        near, far = gateways(agents.directory, CLUSTER) if setup.role == GATEWAY else ([], [])
        if setup.real:
            agent = start("measured", *near)
            senders = [start(f"sender-{it}", ready=False) for it in range(setup.hosts)]
            agents.wait_acquainted()
            sockets = (it.socket for it in senders)
            generator = stack.enter_context(program("busy_clients", setup.kind, *sockets))
        else:
            batches = (code.root / "discoagent/core/batching.py").exists()
            sizes = setup.hosts, setup.users, setup.instances
            mode = "batched" if batches else "unbatched"
            generator = stack.enter_context(program("busy_swarm", CLUSTER, *sizes, mode))
            agent = start("measured", *near, join=[generator.greeting])
        cluster = BusyCluster(agent, generator, agent, partial(start, "measured", *near))
        cluster.wait_agreed()
        if far:
            reader = start("reader", *far, join=[], cluster="far")
            cluster = cluster._replace(reader=reader, datacenter=CLUSTER)
        if setup.role != BYSTANDER:
            mirror = program("mirror", cluster.reader.socket, "topics", *([CLUSTER] if far else []))
            cluster = cluster._replace(mirror=stack.enter_context(mirror))
        yield cluster


def gateways(directory: Path, datacenter: str) -> tuple[list[str], list[str]]:
    """Configure a gateway that exports everything and one that reads it; return their arguments."""
    key = directory / "wan.key"
    write_new(key, ClusterKey.new())
    near, far = (f"{own_loopback()}:{free_port()}" for _ in range(2))

    def configured(name: str, listen: str, rest: str) -> list[str]:
        file = directory / f"{name}.toml"
        gateway = f'[gateway]\nlisten = "{listen}"\nkey_file = "{key}"'
        file.write_text(f'datacenter = "{name}"\n{gateway}\n{rest}\n')
        return ["--config", str(file)]

    return (
        configured(datacenter, near, 'export = ["*"]\nexport_topics = ["*"]'),
        configured("far", far, f'remote = [{{name = "{datacenter}", addresses = ["{near}"]}}]'),
    )
