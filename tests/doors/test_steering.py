"""Real consumers deliver the shares that `traffic list` prints, and survive a dead host."""

import math
import re
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from discoagent import Check
from tests.agent.harness import scratch_directory
from tests.doors.programs import ProgramHost, missing
from tests.waiting import DEADLINE, wait_until

pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(
        bool(lacks := missing("nginx", "haproxy", "traefik", "ss")), reason=f"missing: {lacks}"
    ),
]
consumers = pytest.importorskip("tests.doors.consumers", reason="missing: the group doors")

COLOURS = {"127.0.0.2": "blue", "127.0.0.3": "blue", "127.0.0.4": "green"}
SERVICES = {"web": consumers.HTTP_PORT, "hello": consumers.GRPC_PORT}
IGNORE_WEIGHTS = {"nginx by DNS", "Traefik by Consul"}  # as the table in services.md says
CALLS = 200
HAPROXY_HOLDS = 30.0  # seconds for which it keeps its servers after an answer without records


@pytest.fixture
def host():
    with scratch_directory() as directory, ProgramHost(directory) as host:
        for address in COLOURS:
            host.serve(address, consumers.HTTP_PORT)
        yield host


class Story:
    """Changes `web` and `hello` alike, and compares each consumer with `traffic list`."""

    def __init__(self, host, stack):
        self._host, self._disco = host, host.disco
        self._instances = [
            (colour, self._register(service, address, colour))
            for service in SERVICES
            for address, colour in COLOURS.items()
        ]
        self.report(blue="pass", green="pass")
        self._consumers = consumers.Consumers(host, stack, COLOURS)

    def _register(self, service, address, colour):
        options = {"id": f"{service}-{address}", "tags": [colour], "check": Check.ttl("1h")}
        return self._disco.register(service, port=SERVICES[service], address=address, **options)

    def report(self, **words):
        for colour, instance in self._instances:
            instance.ttl(words[colour])

    def weight(self, **weights):
        for service in SERVICES:
            for colour, weight in weights.items():
                self._disco.weight_traffic(service, weight, tag=colour)

    def pause(self, colour):
        for service in SERVICES:
            self._disco.pause_traffic(service, tag=colour, force=True)

    def resume(self, colour):
        for service in SERVICES:
            self._disco.resume_traffic(service, tag=colour)

    def demand(self, *, green, seconds=DEADLINE):
        """`green` is the share that `traffic list` must print; None if nothing is usable."""
        table = self._host.lab.run(1, [*consumers.DISCOCTL, "traffic", "list", "web"])
        rows = re.findall(r"(?m)^web +(blue|green) .* ([\d.]+)%$", table)
        listed = {colour: float(share) / 100 for colour, share in rows if float(share)}
        assert listed.get("green") == (green and pytest.approx(green, abs=0.001)), table
        usable = Counter(it.tags[0] for it in self._disco.list("web"))
        even = {colour: count / usable.total() for colour, count in usable.items()}

        pending, end = dict.fromkeys(self._consumers.names), time.monotonic() + seconds
        while pending:
            is_last = time.monotonic() >= end  # so a slow round is followed by a further one
            for name, answers in self._consumers.answers(pending, CALLS).items():
                pending[name] = Counter(COLOURS.get(it, it) for it in answers)
                shares = even if name in IGNORE_WEIGHTS else listed
                if agrees(pending[name], shares or {consumers.NOBODY: 1}):
                    del pending[name]
            assert not (pending and is_last), f"{pending} differ from\n{table}"


def agrees(counts, shares):
    """Return whether the same colours got calls, each within three standard deviations."""
    return counts.keys() == shares.keys() and all(
        abs(counts[it] - CALLS * share) <= 3 * math.sqrt(CALLS * share * (1 - share))
        for it, share in shares.items()
    )


@pytest.mark.release_only
@pytest.mark.timeout(900)
def test_each_consumer_delivers_what_traffic_list_prints(host):
    """Each step changes the shares, so that no consumer passes with the previous step's list."""
    with ExitStack() as stack:
        story = Story(host, stack)
        story.demand(green=1 / 3)

        story.weight(blue=19, green=1)
        story.demand(green=1 / 39)

        story.report(blue="warn", green="warn")
        story.weight(blue=1, green=19)
        story.demand(green=19 / 21)

        story.report(blue="warn", green="pass")
        story.weight(blue=19, green=1)
        story.demand(green=1 / 39)

        story.report(blue="pass", green="pass")
        story.pause("blue")
        story.demand(green=1)

        story.pause("green")
        story.demand(green=None, seconds=HAPROXY_HOLDS - 5)

        story.weight(blue=None, green=None)
        for colour in ("blue", "green"):
            story.resume(colour)
        story.demand(green=1 / 3)


DEAD = "127.0.0.4"
DROP = f"""
add table ip dead
add chain ip dead input {{ type filter hook input priority 0; }}
add rule ip dead input ip daddr {DEAD} drop
"""
DOWN_SECONDS = 5.0  # until the agent would remove the instance
INTERVAL, PATIENCE = 0.1, 15.0  # seconds between two requests to a proxy, and for each answer


@pytest.mark.timeout(300)
def test_each_proxy_survives_a_host_that_drops_its_packets(host):
    """Each connection that was open to that host may swallow one request. No other is lost."""

    def reaches_all(port):
        return host.inside(lambda: {consumers.through(port) for _ in range(20)}) == COLOURS.keys()

    instances = {
        it: host.disco.register("web", port=consumers.HTTP_PORT, address=it, id=it)
        for it in COLOURS
    }
    requests = {name: [] for name in consumers.PROXIES}
    with ExitStack() as stack:
        consumers.start_proxies(host, stack)
        for port in consumers.PROXIES.values():
            wait_until(lambda port=port: reaches_all(port))
        callers = ThreadPoolExecutor(500, initializer=host.lab.enter, initargs=[1])
        stack.enter_context(callers)

        host.lab.run(1, ["nft", "-f", "-"], DROP)
        pooled = host.lab.run(1, ["ss", "-Htn", "state", "established", "dst", DEAD]).splitlines()
        for _ in range(round(DOWN_SECONDS / INTERVAL)):
            for name, port in consumers.PROXIES.items():
                requests[name].append(callers.submit(consumers.through, port, PATIENCE))
            time.sleep(INTERVAL)
        instances[DEAD].close()

        answers = {name: [it.result() for it in made] for name, made in requests.items()}
        host.lab.run(1, ["nft", "delete", "table", "ip", "dead"])  # so that the proxies can end
    lost = {name: it.count(consumers.NOBODY) for name, it in answers.items()}
    assert sum(lost.values()) <= len(pooled), (lost, pooled)
