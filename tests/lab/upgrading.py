"""A host with applications and doors whose release changes, and a peer that watches it."""

import contextlib
import json

from tests.agent.restarting import Witness, told
from tests.house.project import ROOT
from tests.lab import consumers
from tests.lab.fleet import SOCKET
from tests.lab.installed import DROP_IN, installed
from tests.lab.waiting import until

UNITS, KEY = "/etc/systemd/system", "/etc/discoagent/cluster.key"
BOTH = ("discoagent", "discoagent-http")
API = f"discoctl register api --port {consumers.PORT} --static\n"
# The examples of both kinds.
DB = "[Service]\nExecStart=python3 -m http.server --bind 127.0.0.1 8601\n"
SERVICES = {
    "web.service": (ROOT / "examples/systemd/web.service").read_text(encoding="utf-8"),
    "db.service": DB + DROP_IN.replace("--check tcp ", ""),  # nothing listens on its port
}


class Peer:
    """What another host sees of the one whose release changes."""

    def __init__(self, host, witness):
        self._host, self.witness = host, witness
        self.marks = 0

    def saw_nothing(self):
        """Demand that there was no event since the last call."""
        self.marks += 1
        self._host.do(f"discoctl register mark --id mark-{self.marks} --static")
        assert told(self.witness.until("added", f"mark-{self.marks}")) == []
        self.witness.events.clear()


@contextlib.contextmanager
def peer_of(host, lab):
    """Start services and the HTTP door on a host, and a second host that watches them."""
    for name, text in SERVICES.items():
        host.write(f"{UNITS}/{name}", text)
    host.do("discoctl install-units --door http; systemctl enable --now discoagent-http")
    host.do("systemctl start web db; discoctl register kept --static")
    config = f'bind = "{lab.ipv4(2)}:7800"\njoin = ["{lab.ipv4(1)}:7800"]\nkey_file = "{KEY}"\n'
    tree = {KEY: host.path(KEY).read_text()}
    with installed(config=config, tree=tree, within=lab.command(2, [])) as other:
        other.check("systemctl", "start", "discoagent")
        host.do("discoctl wait web; discoctl wait db")
        listed = host.do("discoctl list -o name")
        until(lambda: other.ctl("list", "-o", "name").stdout == listed, "all services")
        with Witness(str(other.path(SOCKET))) as witness:
            yield Peer(host, witness)


def pids(host):
    return [host.property("MainPID", unit) for unit in BOTH]


def running_version(host):
    return json.loads(host.do("discoctl status -o json"))["version"]


class BusyHost:
    """A host with doors, a template, and the application `web` under `discoctl run`."""

    def __init__(self, host, lab, peer):
        self._host, self._lab, self.peer = host, lab, peer
        self._reloads = until(lambda: consumers.reloads(host), "the rendered file")

    def changes_to(self, version, commands, directory="/"):
        """Run commands that restart the agent and the doors, and demand that nobody notices."""
        host, endpoint = self._host, f"{self._lab.ipv4(1)}:{consumers.PORT}"
        application, runs = host.property("InvocationID", "web"), consumers.runs(host)
        host.do(commands, directory)

        self.peer.saw_nothing()
        assert (running_version(host), host.property("InvocationID", "web")) == (
            version,
            application,
        )
        assert consumers.runs(host).isdisjoint(runs)
        assert list(consumers.answers(self._lab, 1).values()) == [[endpoint]] * 3
        self._reloads.append(f"1 api, {self.peer.marks} marks")
        until(lambda: self._reloads[-1] in consumers.reloads(host), "the rendered mark")
        assert consumers.reloads(host) == self._reloads

    def restart_application(self):
        """Demand that `discoctl run` still drains and ends well, and start the installed one."""
        self._host.do("systemctl stop web")
        assert self._host.property("Result", "web") == "success"
        self._host.do("systemctl start web; discoctl wait web")
        self.peer.witness.until("added", "web-8080")
        events = self.peer.witness.events
        until(lambda: events[-1].instance.state == "passing", "its check")
        assert events[0].instance.state == "draining"
        events.clear()


@contextlib.contextmanager
def busy(host, lab):
    """Make the first host of a lab a BusyHost."""
    host.do(API + consumers.SET_UP)
    with peer_of(host, lab) as peer:
        yield BusyHost(host, lab, peer)
