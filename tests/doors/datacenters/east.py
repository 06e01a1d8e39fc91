"""Both doors on the node `a` of the datacenter `east`, and another node `a` in `west`."""

import signal
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from discoagent.client import Disco
from tests.agent.harness import DAEMON, own_loopback
from tests.agent.sites import Sites
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

HOSTS = {"east": own_loopback(), "west": "127.0.0.1"}


class East(NamedTuple):
    sites: Sites
    http: HttpDoor
    dns: DnsDoor
    here: Disco
    there: Disco

    def export(self, service, **fields):
        """Register an instance in `west`, and wait until the agent of the doors has it."""
        made = self.there.register(service, **fields)
        for names in ([service], []):
            wait_until(lambda it=names: made.instance.id in self._ids(it))
        return made

    def _ids(self, names):
        return [it.id for it in self.here.list(*names, all=True, dc="west")]


@contextmanager
def east_and_west(program=DAEMON, **remote):
    """`remote` has the keys of that table. The doors must end well."""
    with Sites(*HOSTS, agents=(), remote=remote, program=program) as sites, ExitStack() as stack:
        for name, host in HOSTS.items():
            sites.settings[name, "a"] = {"datacenter": name, "remote": remote}
            sites.settings[name, "a"]["labels"] = {"site": name}
            sites.start(name, "a", bind=f"{host}:0")
            sites[name].wait_acquainted()
        sockets = [sites[name]["a"].socket for name in HOSTS]
        here, there = (stack.enter_context(Disco(it, timeout=DEADLINE)) for it in sockets)
        dns = stack.enter_context(DnsDoor(sockets[0]))
        http = stack.enter_context(HttpDoor(sockets[0]))
        yield East(sites, http, dns.ready(), here, there)
        dns.stop()
        http.signal(signal.SIGTERM)
        assert http.code() == 0
