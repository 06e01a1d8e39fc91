"""A host whose agent and doors start as on any host, with nothing loaded in advance."""

import subprocess
import time
from contextlib import ExitStack

from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import FRESH, NO_DOORS, Raw, scratch_directory, start_agent
from tests.agent.keyed import KEY
from tests.agent.sites import _toml
from tests.doors.beside_consul.systems import own_network
from tests.loops.trace import Diary, Trace

ADDRESS = "192.0.2.1"
LINK = f"""link add near type veth peer name far
address add {ADDRESS}/24 dev near
link set near up
link set far up
"""
TIMING = {"heartbeat_interval": "200ms", "suspect_after": "1s", "down_after": "2500ms"}
TIMING |= {"restart_grace": "3s", "isolation_grace": "3s", "settle_after": "200ms"}


class Client(Raw):
    """Notes the operations that the agent has carried out."""

    def __init__(self, path, used):
        super().__init__(path)
        self._used, self._sent = used, {}

    def send(self, operation, /, **arguments):
        number = super().send(operation, **arguments)
        self._sent[number] = operation
        if operation == "more":  # it has no answer
            self._used.add(operation)
        return number

    def answer_to(self, number):
        answer = super().answer_to(number)
        if answer[1] != 1:
            self._used.add(self._sent[number])
        return answer


class Host(ExitStack):
    """The node `a`, with its files. `traces` has one for each program that was traced."""

    def __init__(self):
        super().__init__()
        self.enter_context(own_network())  # for beacons, and for names that no server answers
        subprocess.run(["ip", "-batch", "-"], input=LINK, text=True, check=True)
        self.directory = self.enter_context(scratch_directory())
        self.diary, self.traces, self.used = Diary(), {}, set()
        self.token = None  # of a watch
        self.socket = str(self.directory / "a.sock")
        self.bind = f"{ADDRESS}:7800"
        self.config_file = self.directory / "agent.toml"
        (self.directory / "services.d").mkdir()
        write_new(self.directory / "cluster.key", KEY)
        write_new(self.directory / "wan.key", ClusterKey.new())
        self.settings = {"datacenter": "east", "key_file": "cluster.key", "timing": TIMING}
        self.settings |= {"socket_mode": "0666", "log_level": "debug"}
        self.configure()
        self.raw = self.enter_context(Client(self.socket, self.used))

    def configure(self, **settings):
        """Change keys of the agent's file."""
        self.settings |= settings
        lines = (f"{key} = {_toml(it)}\n" for key, it in self.settings.items())
        self.config_file.write_text("".join(lines))

    def reload(self, **settings):
        """Change keys, and reload the agent."""
        self.configure(**settings)
        problems = self.raw.ask("reload")["problems"]
        assert not problems, problems

    def program(self, module):
        """Return the module that runs a program."""
        return module

    def start_agent(self, program=None):
        program = program or self.program(FRESH)
        options = {"arguments": ["--config", str(self.config_file)], "settings": NO_DOORS}
        agent = start_agent(self.directory, "a", bind=self.bind, program=program, **options)
        self.agent = self.enter_context(agent)
        return agent

    def start_peer(self):
        """Start the node `b`."""
        flags = ["--key-file", str(self.directory / "cluster.key")]
        settings = {"datacenter": "east"} | {f"timing.{key}": it for key, it in TIMING.items()}
        options = {"join": [self.bind], "arguments": flags, "settings": settings}
        bind = f"{ADDRESS}:7810"
        return self.enter_context(start_agent(self.directory, "b", bind=bind, **options))

    def start_west(self):
        """Start another datacenter; return the table `[gateway]` with which `a` reads it."""
        west, east = 7820, 7821

        def gateway(port, name, other):
            remote = [{"name": name, "addresses": [f"localhost:{other}"]}]
            own = {"listen": f"localhost:{port}", "key_file": str(self.directory / "wan.key")}
            return {**own, "export": ["*"], "export_topics": ["*"], "remote": remote}

        file = self.directory / "west" / "agent.toml"
        file.parent.mkdir()
        table = _toml(gateway(west, "east", east))
        file.write_text(f"datacenter = 'west'\ngateway = {table}\n")
        options = {"cluster": "west", "arguments": ["--config", str(file)], "settings": NO_DOORS}
        self.west = self.enter_context(start_agent(self.directory, "w", **options))
        return gateway(east, "west", west)

    def trace(self, name, program):
        """Trace a program that has started."""
        file = self.directory / f"{len(self.traces)}.trace"
        self.traces[name] = self.enter_context(Trace(program.process.pid, file))

    def do(self, work):
        """Run a generator that yields the name of each piece of its work before doing it."""
        for name in work:
            print(f"begins: {name}, at {time.monotonic():.1f} s")  # shown if the test fails
            self.diary.begin(name)
