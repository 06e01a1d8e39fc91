"""Two datacenters with keys on the hosts of a lab, and the programs beside their agents.

Each host has an application. The node `a` of each site also has both doors, and renders a template.
The switch lets only gateways reach the other site.
"""

import contextlib
import itertools
import json
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from discoagent import Disco
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.doors.door import ask
from tests.lab.cluster import Cluster
from tests.lab.hosts import SOCKET
from tests.lab.sites import CLUSTER_KEY, CONFIG, WAN_KEY, links, wan_address
from tests.lab.waiting import DEADLINE, until
from tests.processes import Running
from tests.whole.model import EXPORTED, SERVICES, TOPICS, Place

NODES = {"east": ("g1", "a"), "west": ("g1", "g2", "a")}
PLACES = [Place(site, node) for site, nodes in NODES.items() for node in nodes]
OTHER = {"east": "west", "west": "east"}
DOORS = {"http": 8500, "dns": 8600}
RESTART_GRACE = 25.0  # longer than the default, so that a restart on a busy machine is still short
HIDE_AFTER = RESTART_GRACE + 10
SERVICE_FILES, TEMPLATE, RENDERED = "/run/services.d", "/run/template.j2", "/run/rendered"
DISCOCTL = (sys.executable, "-m", "discoagent.cli")
LOOP = """{{% for it in service({}) %}}{{{{ it.id }}}} {{{{ it.port }}}}\n{{% endfor %}}"""


def places(site):
    return [it for it in PLACES if it.site == site]


def gateways(site):
    return [it for it in places(site) if it.node != "a"]


class Program(Running):
    deadline = DEADLINE


class World:
    """Leaving the block ends everything. `away`: the places whose agent is stopped or paused."""

    def __init__(self):
        self._cluster = Cluster(len(PLACES), arp_passes=True)
        self.lab = self._cluster.lab
        self.away: set[Place] = set()
        self.disco: dict[Place, Disco] = {}
        self._programs: dict[tuple[Place, str], Program] = {}
        self._threads: dict[str, ThreadPoolExecutor] = {}

    def __enter__(self):
        with contextlib.ExitStack() as stack:
            stack.enter_context(self._cluster)
            stack.callback(self._end_programs)
            keys = {name: ClusterKey.new() for name in ("wan", *NODES)}
            for place in PLACES:
                self._configure(place, keys)
                socket = str(self.path(place, SOCKET))
                self.disco[place] = stack.enter_context(Disco(socket, timeout=DEADLINE))
            self.cut()
            self.start_agents(*PLACES)
            for place in PLACES:
                self.start_application(place)
            for site, door in itertools.product(NODES, DOORS):
                self.start_door(site, door)
            for site in NODES:
                number = self[Place(site, "a")].number
                thread = ThreadPoolExecutor(1, initializer=self.lab.enter, initargs=[number])
                self._threads[site] = stack.enter_context(thread)
                self._wait_connected(site)
                self._start_template(site)
            for site, door in itertools.product(NODES, DOORS):
                self.wait_for_door(site, door)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *error):
        self._stack.__exit__(*error)

    def __getitem__(self, place):
        return self._cluster.hosts[PLACES.index(place)]

    def path(self, place, path):
        return Path(self.lab.path(self[place].number, path))

    # -- setting up --------------------------------------------------------------------------------

    def _configure(self, place, keys):
        host, other = self[place], OTHER[place.site]
        host.node = str(place)  # for its lines of the log
        seeds = [self[it].endpoint for it in gateways(place.site) if it != place]
        settings = {
            "node": place.node,
            "datacenter": place.site,
            "bind": host.endpoint,
            "join": seeds,
            "key_file": CLUSTER_KEY,
            "timing.restart_grace": f"{RESTART_GRACE:g}s",
            "remote.hide_after": f"{HIDE_AFTER:g}s",
        }
        remote = ""
        if place in gateways(place.site):
            settings |= {
                "gateway.listen": wan_address(host),
                "gateway.key_file": WAN_KEY,
                "gateway.export": [it for it in EXPORTED if it in SERVICES],
                "gateway.export_topics": [it for it in EXPORTED if it in TOPICS],
            }
            addresses = json.dumps([wan_address(self[it]) for it in gateways(other)])
            remote = f'gateway.remote = [{{ name = "{other}", addresses = {addresses} }}]'
            write_new(self.path(place, WAN_KEY), keys["wan"])
        write_new(self.path(place, CLUSTER_KEY), keys[place.site])
        lines = [f"{key} = {json.dumps(value)}" for key, value in settings.items()]
        self.path(place, CONFIG).write_text("\n".join([*lines, remote]))
        self.path(place, SERVICE_FILES).mkdir()

    def _wait_connected(self, site):
        """Also wait until the peers are stored: an agent that is killed earlier starts anew."""
        for place in places(site):
            peers = {it.node for it in places(site) if it != place}
            until(lambda p=place, peers=peers: self[p].kept_peers() >= peers, f"{place}'s peers")
            until(lambda p=place: self.gateways_heard(p) == self.gateways_due(), "the gateways")

    def gateways_heard(self, place):
        return {it.name: it.gateways for it in self.disco[place].datacenters() if not it.error}

    @staticmethod
    def gateways_due():
        return {site: len(gateways(site)) for site in NODES}

    def _start_template(self, site):
        place = Place(site, "a")
        calls = [repr(it) for it in SERVICES]
        calls += [f"{it!r}, dc={OTHER[site]!r}" for it in SERVICES]
        self.path(place, TEMPLATE).write_text("".join(map(LOOP.format, calls)))
        self.start(place, "render", *DISCOCTL, "render", TEMPLATE, RENDERED, "--allow-empty", "0")

    # -- programs ----------------------------------------------------------------------------------

    def start_agents(self, *starting):
        """Start these agents, and wait until they are ready."""
        for place in starting:
            self[place].start_with("--config", CONFIG)
        until(lambda: all(self[it].is_ready() for it in starting), "the agents to be ready")
        self.away.difference_update(starting)

    def start(self, place, name, *argv):
        """Start a program on a host; `name` stands for it there."""
        command = self.lab.command(self[place].number, argv)
        self._programs[place, name] = Program(command, stdin=subprocess.PIPE)

    def start_application(self, place):
        self.start(place, "application", sys.executable, "-m", "tests.whole.application")

    def start_door(self, site, door):
        argv = [sys.executable, "-m", f"discoagent.doors.{door}", "--config", CONFIG]
        self.start(Place(site, "a"), door, *argv, "--listen", f"127.0.0.1:{DOORS[door]}")

    def wait_for_door(self, site, door):
        self._programs[Place(site, "a"), door].line("^ready listen=")

    def end(self, place, name, number):
        """End a program by a signal."""
        with self._programs.pop((place, name)) as program:
            program.signal(number)
            program.code()

    def _end_programs(self):
        with contextlib.ExitStack() as ending:
            for program in self._programs.values():
                ending.callback(program.kill)

    def said(self):
        """Return the output of the programs beside the agents."""
        programs = self._programs.items()
        return [
            f"{place} {name}: {line}"
            for (place, name), program in programs
            for line in program.lines
            if line != "done"
        ]

    # -- asking ------------------------------------------------------------------------------------

    def tell(self, entry, verb, **arguments):
        """Let the application of the entry's host make a call of the library."""
        application = self._programs[entry.place, "application"]
        before = len(application.lines)
        print(json.dumps([verb, entry.id, arguments]), file=application.process.stdin, flush=True)
        application.line("^done$", after=before)

    def discoctl(self, place, verb, *words):
        argv = [*DISCOCTL, verb, "--timeout", f"{DEADLINE:g}s", *words]
        with Program(self.lab.command(self[place].number, argv)) as command:
            assert command.code() == 0, f"discoctl {verb} {words}: {command.lines}"

    def beside_doors(self, site, function, *arguments):
        """Call a function in the network of the host with the doors."""
        return self._threads[site].submit(function, *arguments).result()

    def put(self, site, path, body=None):
        """Make a change over HTTP. After a restart the door may not have its agent again yet."""

        def is_made():
            answer = self.beside_doors(site, ask, DOORS["http"], path, "PUT", body)
            assert answer.status in (200, 503, 504), f"PUT {path}: {answer.status} {answer.body}"
            return answer.status == 200

        until(is_made, f"the door to accept PUT {path}")

    # -- the network -------------------------------------------------------------------------------

    def cut(self, some=(), others=()):
        """Drop the frames between some places and others, and end all former cuts."""

        def between(one, other):
            return links([self[it] for it in one], [self[it] for it in other])

        meshes = (between(places(it), places(it)) for it in NODES)
        whole = between(*map(gateways, NODES)).union(*meshes)
        self.lab.split(*whole - between(some, others))
