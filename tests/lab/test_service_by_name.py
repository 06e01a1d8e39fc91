"""The proxy's main story, from the package and by the manual's commands.

h1 has callers in Node.js, Go and Python, which send POSTs on kept connections and repeat none.
h2 and h3 have an instance each.
"""

import os
import shutil
import subprocess
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.house.project import ROOT
from tests.lab.documented import CLONES
from tests.lab.installed import LIBRARIES, binds, python
from tests.lab.netlab import NetLab
from tests.lab.packages import (
    INSTALL,
    NEWER,
    SET_UP,
    UPGRADE,
    add_debian_packages,
    built,
    packaged_host,
)
from tests.lab.test_service_proxy import ENABLE, HAPROXY
from tests.lab.upgrading import KEY
from tests.lab.waiting import until

pytestmark = [pytest.mark.lab, pytest.mark.release_only, pytest.mark.timeout(1_500)]

NODE, PROGRAMS = "/opt/node/bin/node", "/opt/programs"
WEB = (ROOT / "examples/systemd/web.service").read_text(encoding="utf-8")
WEB = WEB.replace("python3 -m http.server", f"{NODE} {PROGRAMS}/server.js")
# Until the process has ended, the kernel still accepts connections for it.
KILL_SERVER = """
pid=$(ss -Hltnp sport = :8080 | grep -o 'pid=[0-9]*' | cut -d= -f2)
kill -9 $pid
while [ -e /proc/$pid ]; do sleep 0.01; done
"""
BY_HOST, BY_PATH = "http://web.localhost:8400", "http://127.0.0.1:8400/web"
CALLERS = {
    "node": f"{NODE} {PROGRAMS}/caller.mjs {BY_HOST}",
    "python": f"env PYTHONPATH={LIBRARIES} {python()} {PROGRAMS}/caller.py {BY_HOST}",
    "go": f"{PROGRAMS}/caller {BY_PATH} go",
}


class Call(NamedTuple):
    id: str
    began: float
    outcome: str


class Site:
    def __init__(self, lab, caller, servers):
        self.lab, self.caller, self.servers = lab, caller, servers
        self._judged = dict.fromkeys(CALLERS, 0)

    def start_caller(self, name, command):
        output = f"-p StandardOutput=append:/run/calls.{name}"
        self.caller.write(f"/run/calls.{name}", "")
        self.caller.do(f"systemd-run -q -u call-{name} --uid nobody {output} {command}")

    def calls(self, name):
        *lines, _ = self.caller.path(f"/run/calls.{name}").read_text().split("\n")
        return [Call(a, float(b), c) for a, b, c in (it.split(maxsplit=2) for it in lines)]

    def reaches(self, *hosts):
        """Wait until the next calls of each caller are answered by just these hosts."""
        since, expected = time.time(), {f"200 {it}" for it in hosts}

        def is_so(name):
            last = self.calls(name)[-20:]
            return last and last[0].began > since and {it.outcome for it in last} == expected

        until(lambda: all(map(is_so, CALLERS)), f"calls to reach {hosts}")

    def failures(self):
        """Return the calls that have failed since the last question."""
        found = []
        for name, judged in self._judged.items():
            calls = self.calls(name)
            found += [it for it in calls[judged:] if not it.outcome.startswith("200 ")]
            self._judged[name] = len(calls)
        return found

    def is_unharmed(self):
        self.reaches(*self.servers)
        assert self.failures() == []

    def loses_only_calls_in_flight(self, *remaining):
        """Call it directly after a fault."""
        fault_at = time.time()
        self.reaches(*remaining)
        assert [it for it in self.failures() if it.began > fault_at] == []

    def connections(self):
        listed = self.caller.do("ss -Htn state established dport = :8400")
        return {it.split()[2] for it in listed.splitlines()}

    def ran_twice(self):
        served = (it.path("/srv/served").read_text().split() for it in self.servers.values())
        counts = Counter(call for calls in served for call in calls)
        assert len(counts) > 1_000
        return [call for call, count in counts.items() if count > 1]


@contextmanager
def site(packages, directory):
    if lacking := [it for it in ("go", "node", "haproxy") if not shutil.which(it)]:
        pytest.skip(f"missing: {', '.join(lacking)}")
    programs = shutil.copytree(Path(__file__).with_name("by_name"), directory / "programs")
    static = {"CGO_ENABLED": "0", "GOTOOLCHAIN": "local", "GOPROXY": "off"}
    static["GOCACHE"] = str(directory / "cache")
    subprocess.run(["go", "build", "caller.go"], cwd=programs, env=os.environ | static, check=True)
    node = Path(shutil.which("node")).resolve().parents[1]
    shown = [*binds(), f"{programs}:{PROGRAMS}", f"{node}:/opt/node"]
    with NetLab(3) as lab, ExitStack() as stack, ThreadPoolExecutor() as pool:
        first, *others = (
            stack.enter_context(packaged_host(packages, lab, it, shown)) for it in lab.hosts
        )
        list(pool.map(lambda it: it.do(INSTALL, f"{CLONES}/first"), (first, *others)))
        first.do(SET_UP)
        for host in others:
            host.do("mkdir -p /etc/discoagent; install -m 666 /dev/null /srv/served")
            host.write(KEY, first.path(KEY).read_text())
            host.write("/etc/systemd/system/web.service", WEB)
            host.do(f"chmod 400 {KEY}; discoctl init --join {lab.ipv4(1)}")
            host.do("systemctl enable --now discoagent web")
        first.do("discoctl wait web --count 2")
        add_debian_packages(first, "libnss-myhostname")
        assert first.sh(ENABLE.replace("orders", "web")).stdout.endswith(("h2", "h3"))
        made = Site(lab, first, dict(zip(("h2", "h3"), others, strict=True)))
        for name, command in CALLERS.items():
            made.start_caller(name, command)
        made.is_unharmed()
        yield made


def test_no_call_fails_or_runs_twice(tmp_path_factory, tmp_path):
    with site(built(tmp_path_factory), tmp_path) as it:
        h1, (h2, h3), connections = it.caller, it.servers.values(), it.connections()
        assert "keeps haproxy up to date" in (said := h1.do("discoctl doctor"))
        assert "localhost" not in said
        routine_work(it)
        assert (it.connections(), len(connections)) == (connections, len(CALLERS))

        add_services(it)
        upgrade(it)

        h2.do(KILL_SERVER)
        it.loses_only_calls_in_flight("h2", "h3")
        it.lab.isolate(3)
        it.loses_only_calls_in_flight("h2")
        it.lab.heal()
        h3.do("discoctl wait web --count 2")
        it.is_unharmed()

        assert it.ran_twice() == []
        static_go_needs_a_line_in_hosts(it)


def routine_work(it):
    """A rolling deployment, a pause, a turn, and restarts of the agents."""
    h1, (h2, h3) = it.caller, it.servers.values()
    for host in (h2, h3):
        host.do("systemctl restart web; discoctl wait web --count 2")
        it.is_unharmed()

    h1.do("discoctl traffic pause web --node h2")
    it.reaches("h3")
    h1.do("discoctl traffic resume web --node h2")
    it.is_unharmed()

    with ThreadPoolExecutor() as pool:
        job = "sh -c 'systemctl stop web; until [ -e /run/go-on ]; do sleep 0.1; done"
        turn = pool.submit(h3.do, f"discoctl turn --settle 1s -- {job}; systemctl start web'")
        it.reaches("h2")
        h3.do("touch /run/go-on")
        turn.result()
    it.is_unharmed()

    for host in (h1, h2):
        host.do("systemctl restart discoagent")
        it.is_unharmed()


def add_services(it):
    """A new name reloads haproxy. This one has the address 127.0.0.1, and so means the own host."""
    it.caller.do(f"systemd-run -q {NODE} {PROGRAMS}/server.js 8080")
    it.servers["h2"].do("discoctl register local --static --address 127.0.0.1 --port 8080")

    assert it.caller.do("curl -sf local.localhost:8400") == "h1"
    it.is_unharmed()


def upgrade(it):
    h1 = it.caller
    h1.do("systemd-run -q -u stream curl -sN -o /run/stream local.localhost:8400/stream")
    until(h1.path("/run/stream").exists, "the stream to open")
    before = [h1.property("MainPID", unit) for unit in (HAPROXY, "discoagent-proxy")]
    for host in (h1, it.servers["h2"]):
        host.do(UPGRADE, f"{CLONES}/newer")
        it.is_unharmed()

    assert NEWER in h1.do("discoctl status")
    assert h1.property("MainPID", HAPROXY) == before[0]
    assert h1.property("MainPID", "discoagent-proxy") not in ("0", before[1])
    assert h1.property("ActiveState", "stream") == "active"


def static_go_needs_a_line_in_hosts(it):
    it.start_caller("static", f"{PROGRAMS}/caller {BY_HOST} static")
    assert "lookup web.localhost" in until(lambda: it.calls("static"), "a call")[0].outcome

    it.caller.do("echo 127.0.0.1 web.localhost >> /etc/hosts")

    until(lambda: it.calls("static")[-1].outcome.startswith("200 "), "a call to succeed")
