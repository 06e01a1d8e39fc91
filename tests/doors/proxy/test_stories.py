"""Seeded stories: odd instances, and changes beside kills of each program."""

import json
import random
from collections import defaultdict
from contextlib import suppress
from ipaddress import ip_address

import pytest

from discoagent.errors import InvalidRequest, NoInstance, Refused
from tests.cli.ctl import ctl
from tests.doors.proxy.world import world
from tests.soak import in_soak
from tests.waiting import wait_until

pytestmark = pytest.mark.doors

NAMES = [
    *(".", "..", "-", "_", "0", "1", "call", "global", "backend", "server", "main", "localhost"),
    *("all", "to", "a.localhost", "A", "a", "check", "weight", "x" * 128, "X" * 128, "a..b"),
]
# All that haproxy could call are on loopback.
ADDRESSES = [
    *("127.0.0.1", "127.0.0.2", "127.255.255.254", "::1", "0:0:0:0:0:0:0:1", "::ffff:127.0.0.3"),
    *("::ffff:7f00:3", "::ffff:0.0.0.0", "::1%lo", "::1%a b", "::1%\nbackend x", "::1%;shutdown"),
    *("localhost", "no-such-host.invalid", "unix", "fd", "a" * 63 + ".invalid", "0x7f.1"),
    *("unix@/run/x", "127.0.0.1 check", "127.0.0.1:80", "$HOME", "*"),
]
TEXTS = ["a b", "a;b", "#", "\\", "'", '"', "${HOME}", "%[src]", "@{port}", "{{ 1 }}", "é", "MARK"]
WEIGHTS = [None, 1, 2, 19, 255, 256, 257, 65_535]


def listed(proxy):
    """Return the weights that `discoctl list` gives, by service, address and port."""
    found = defaultdict(dict)
    for it in json.loads(ctl("list", "-o", "json", "--socket", proxy.socket).out):
        with suppress(ValueError):
            ip = ip_address(it["address"])
            ip = getattr(ip, "ipv4_mapped", None) or ip
            if it["port"] and "%" not in it["address"] and not ip.is_unspecified:
                weights, place = found[it["service"].lower()], (str(ip), it["port"])
                weight = it["weights"]["passing"] if it["weights"] else 1
                weights[place] = max(weight, weights.get(place, 0))
    return found


def agrees(proxy):
    """Is haproxy's state its file, and is that the catalog, with weights in proportion?"""
    live, catalog = proxy.live(), listed(proxy)
    expected = {
        (f"{kind}:{service}", *place): weight / max(weights.values())
        for service, weights in catalog.items()
        for place, weight in weights.items()
        for kind in ("to", "all")
    }
    if live != proxy.written() or live.keys() != expected.keys():
        return False
    greatest = defaultdict(int)
    for (backend, *_), weight in live.items():
        greatest[backend] = max(greatest[backend], weight)
    return all(abs(n - expected[it] * greatest[it[0]]) <= 1 for it, n in live.items())


@pytest.mark.parametrize("seed", [1, *map(in_soak, range(2, 12))])
def test_odd_instances_stop_nothing_and_stay_data(seed):
    luck = random.Random(seed)
    with world(constants={"feed.EMPTY_SECONDS": 0.1}) as proxy:
        name, server = proxy.service(200)
        fixed = proxy.file.read_text().partition("\nbackend to:")[0]
        for _ in range(3):
            for _ in range(120):
                with suppress(InvalidRequest):
                    proxy.register(
                        luck.choice(NAMES),
                        luck.choice([None, 1, 2, 3, 65_535, proxy.port]),
                        luck.choice(ADDRESSES),
                        id=f"MARK{luck.randrange(6)}",
                        weight=luck.choice(WEIGHTS),
                        tags=luck.sample(TEXTS, luck.randrange(2)),
                        meta={"MARK": luck.choice(TEXTS)},
                        display_name=luck.choice([None, *TEXTS]),
                    )
            proxy.register(name, (server := proxy.server()).port, id="moving")
            wait_until(lambda: agrees(proxy))
            wait_until(lambda port=server.port: proxy.call(name).port == port)
        assert len(listed(proxy)) > 15

        proxy.reload()  # the file has all that was added at run time

        assert agrees(proxy)
        text = proxy.file.read_text()
        assert text.partition("\nbackend to:")[0] == fixed
        assert not any(it in text.removeprefix(fixed) for it in (*TEXTS, "invalid"))
        assert not any("it refuses" in it or "fail" in it for it in proxy.feeder.lines)
        proxy.feeder.line("gets no calls, because its address .* is no plain IP address")


class Story:
    """Random changes of the catalog on two nodes, and faults of the first one's programs."""

    def __init__(self, proxy, luck):
        self.proxy, self.luck = proxy, luck
        self.discos = [proxy.disco, proxy.client("b")]
        self.services = ["web", "db"]

    def change(self):
        luck, disco = self.luck, self.luck.choice(self.discos)
        if luck.random() < 0.05:
            self.services.append(f"new{len(self.services)}")
        service, number = luck.choice(self.services), luck.randrange(4)
        with suppress(NoInstance, Refused):  # the instance is absent, or on the other node
            match luck.choice(["register"] * 4 + ["deregister", "drain", "weigh", "pause"]):
                case "register":
                    place = luck.randrange(1, 9), f"127.0.0.{luck.randrange(1, 3)}"
                    more = {"weight": luck.choice([None, None, 3, 100]), "tags": f"t{number}"}
                    self.proxy.register(service, *place, disco, id=f"i{number}", **more)
                case "deregister":
                    disco.deregister(f"{service}/i{number}")
                case "drain":
                    disco.drain(f"{service}/i{number}", on=luck.random() < 0.5)
                case "weigh":
                    weight = luck.randrange(1, 30)
                    disco.weight_traffic(service, weight, tag=f"t{number}", in_advance=True)
                case "pause" if luck.random() < 0.4:
                    disco.pause_traffic(service, tag=f"t{number}", force=True, in_advance=True)
                case "pause":
                    disco.resume_traffic(service, tag=f"t{number}")

    def changes(self):
        for _ in range(self.luck.randrange(1, 12)):
            self.change()

    def kill_feeder(self):
        self.proxy.feeder.kill()
        self.changes()
        self.proxy.start_feeder()

    def kill_haproxy(self):
        self.proxy.kill_haproxy()
        self.changes()
        self.proxy.start_haproxy()

    def kill_agent(self):
        self.proxy.cluster["a"].kill()
        self.proxy.cluster.start("a")

    def reload(self):
        self.proxy.reload()


@pytest.mark.parametrize("seed", [1, *map(in_soak, range(2, 22))])
def test_changes_beside_kills(seed):
    luck = random.Random(seed)
    with world("b", constants={"feed.EMPTY_SECONDS": 0.1}) as proxy:
        story = Story(proxy, luck)
        faults = [story.kill_feeder, story.kill_haproxy, story.kill_agent, story.reload]
        for _ in range(3):
            for fault in luck.sample(faults, len(faults)):
                story.changes()
                if luck.random() < 0.5:  # so that the fault meets an update that is under way
                    written = proxy.file.stat().st_mtime_ns
                    proxy.register("web", luck.randrange(100, 200), id="moving")
                    with suppress(AssertionError):
                        wait_until(lambda at=written: proxy.file.stat().st_mtime_ns != at, 1)
                fault()
            story.changes()

            wait_until(lambda: agrees(proxy))
        assert len(proxy.live()) > 4
