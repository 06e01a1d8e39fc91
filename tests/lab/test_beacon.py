"""`beacon` and `exec=` between hosts that are set up with `discoctl init`, without an address."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.lab import dials
from tests.lab.cluster import now
from tests.lab.netlab import NetLab
from tests.lab.test_addresses import CONFIG, KEY, Site
from tests.lab.test_firewall import BEACON_RULES, RULES
from tests.lab.waiting import SLACK, until, watched
from tests.soak import in_soak

pytestmark = pytest.mark.lab

JOINED, MERGED = 5.0 + SLACK, 30.0
COUNTER = """
table ip beacons
delete table ip beacons
table ip beacons {
    counter sent {}
    chain out { type filter hook output priority 0; udp dport 7800 counter name sent; }
}
"""
UDP = """
import os, socket, sys
udp = socket.socket(type=socket.SOCK_DGRAM)
udp.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
udp.bind(("", 7800))
print("bound", flush=True)
"""
COPY = (
    f"{UDP}\ncopied = udp.recv(100)\nfor _ in range(20): udp.sendto(copied, ('10.77.0.255', 7800))"
)
FLOOD = f"{UDP}\nwhile True: udp.sendto(os.urandom(os.urandom(1)[0]), ('10.77.0.255', 7800))"


class Lan(Site):
    def begin(self, *hosts, key=None, join=None, flags=(), code=None):
        """Start agents that have the same file, and the common key or this text of a key file."""
        self.key = self.key or ClusterKey.new().to_text()
        for host in hosts:
            file = Path(self.lab.path(host, KEY))
            file.touch(0o600)
            file.write_text(key or self.key)
            entries = json.dumps(join or ["beacon"])
            text = f'bind = "0.0.0.0:7800"\njoin = {entries}\nkey_file = "{KEY}"\n'
            Path(self.lab.path(host, CONFIG)).write_text(text)
            self[host].start_with("--config", CONFIG, *flags, code=code)

    def wait_for_island(self, *hosts):
        nodes = {self[it].node for it in hosts}
        until(lambda: all(self[it].knows(nodes) for it in hosts), "all")

    def finding(self, host):
        until(self[host].is_ready, "the agent")
        return next(it for it in self[host].disco.examine() if it.subject == "join")

    def ignored(self, host):
        return int(re.findall(r"ignored (\d+)|$", self.finding(host).text)[0] or 0)

    def sent(self):
        listed = (self.lab.run(it, ["nft", "list", "counters"]) for it in self.lab.hosts)
        return sum(int(re.search(r"packets (\d+)", it)[1]) for it in listed)

    def program(self, host, text):
        process = self.lab.popen(host, [sys.executable, "-c", text], stdout=subprocess.PIPE)
        assert process.stdout.readline() == b"bound\n"
        return process

    def warnings(self):
        lines = (line for host in self.hosts for line in host.said())
        return [it for it in lines if "warning: " in it and "serving alone" not in it]


def test_init_and_the_manual_s_firewall_and_a_restart():
    chain, end = RULES.split("    }\n", 1)
    rules = f"{chain}{BEACON_RULES}    }}\n{end}"
    with Lan(3) as lan:
        for host in lan.lab.hosts:
            lan.lab.run(host, ["nft", "-f", "-"], rules.replace("10.0.0.0", "10.77.0.0"))
        lan.set_up(1, "--beacon")
        assert "unless this is the first host" in lan.finding(1).advice
        for host in (2, 3):
            lan.set_up(host, "--beacon")
        lan.wait_until_known(JOINED)
        lan.start_apps("web")
        begin = now()

        lan[2].stop_agent()
        lan[2].start_with("--config", CONFIG)
        lan.wait_until_known()

        assert {it["address"] for it in lan[1].view()} == set(map(NetLab.ipv4, lan.lab.hosts))
        assert "10.77.0.2:7800" in lan[1].disco.status()["join"][0]["addresses"]
        assert (lan.finding(1).state, lan[1].disco.status()["alone"]) == ("ok", False)
        assert ({**lan.changes(begin), "h2": None}, lan.warnings()) == ({"h2": None}, [])


@pytest.mark.release_only
@pytest.mark.parametrize(("size", "seconds"), [(6, 12), in_soak(24, 120)])
def test_islands_merge_and_then_say_little(size, seconds):
    with Lan(size) as lan:
        odd, even = lan.lab.hosts[::2], lan.lab.hosts[1::2]
        lan.lab.split(odd, even)
        lan.begin(*lan.lab.hosts)
        lan.wait_for_island(*odd)
        lan.wait_for_island(*even)

        linked = now()
        lan.lab.heal()
        lan.wait_until_known(MERGED)
        print(f"merged in {now() - linked:.1f} s")

        watched(lambda: False, 22 if size > 6 else 0)  # until each has heard a present peer
        for host in lan.lab.hosts:
            lan.lab.run(host, ["nft", "-f", "-"], COUNTER)
        watched(lambda: False, seconds)
        print(f"{lan.sent()} datagrams in {seconds} s")
        # A beacon that was heard before the merge has restarted no wait on the other island.
        assert seconds // 20 <= lan.sent() <= seconds // 10 + 2


def test_strangers_cause_no_connection_and_no_line():
    with Lan(5) as lan:
        dials.begin_to_count(lan.lab, 1)
        copier = lan.program(4, COPY)
        lan.begin(1)
        assert copier.wait(30) == 0
        until(lambda: lan.ignored(1) == 20, "the copies to be ignored")
        lan[1].agent.line("^ready ")
        lines = len(lan[1].agent.lines)

        lan.begin(2, key=ClusterKey.new().to_text())
        lan.begin(3, flags=["--cluster", "other"])
        until(lambda: min(lan.ignored(2), lan.ignored(3)) >= 4, "all three to have sent")
        flood = lan.program(4, FLOOD)
        until(lambda: lan.ignored(1) > 2_000, "garbage")
        flood.kill()

        assert lan[1].agent.lines[lines:] == lan.warnings() == []
        assert set(dials.counted(lan.lab, 1)) <= {"127.0.0.1"}  # `doctor` dials the agent itself
        assert [lan[it].alive() for it in (1, 2, 3)] == [{"h1"}, {"h2"}, {"h3"}]
        assert "key file and the `cluster`" in lan.finding(2).advice
        lan.begin(5)
        lan.wait_for_island(1, 5)


def test_a_flood_takes_little_of_the_agent_s_time():
    def used():
        fields = Path(f"/proc/{lan[1].agent.process.pid}/stat").read_text().split()
        return (int(fields[13]) + int(fields[14])) / 100

    with Lan(3) as lan:
        lan.begin(1, 2)
        lan.wait_for_island(1, 2)
        lan.program(3, FLOOD)
        began, before = now(), used()

        assert not watched(lambda: lan[2].alive() != {"h1", "h2"}, 4)
        assert lan.ignored(1) > 1_000
        assert used() - before < (now() - began) / 5


def test_hosts_join_during_a_rotation_and_after_it_but_not_with_the_removed_key():
    new = ClusterKey.new()
    with Lan(5) as lan:
        lan.begin(1, 2)
        lan.wait_for_island(1, 2)
        old = lan[1].disco.status()["key"]
        Path(lan.lab.path(1, "/run/new.key")).touch(0o600)
        Path(lan.lab.path(1, "/run/new.key")).write_text(new.to_text())

        lan.ctl(1, "keys", "install", "/run/new.key")
        lan.begin(3, key=new.to_text() + lan.key)  # it signs with a key that is only installed
        lan.wait_until_known(JOINED)
        status = lan[1].disco.keys
        until(lambda: all(len(it["installed"]) == 2 for it in status()), "all to have both keys")
        lan.ctl(1, "keys", "use", new.fingerprint)
        lan.ctl(1, "keys", "remove", old)
        lan.begin(4, key=new.to_text())
        lan.wait_until_known(JOINED)

        ignored, lines = lan.ignored(1), len(lan[1].agent.lines)
        dials.begin_to_count(lan.lab, 1)
        lan.begin(5)
        until(lambda: lan.ignored(1) >= ignored + 3, "the removed key to be ignored")
        assert NetLab.ipv4(5) not in dials.counted(lan.lab, 1)
        assert [it for it in lan[1].agent.lines[lines:] if NetLab.ipv4(5) in it] == []


@pytest.mark.parametrize("join", ["beacon", "exec=echo 10.77.0.1 second.lab third.lab:7800"])
def test_hosts_whose_default_routes_lead_elsewhere(join):
    with Lan(3) as lan:
        for host in lan.lab.hosts:
            lan.add_nat(host)
            names = [("10.77.0.2", "second.lab"), ("10.77.0.3", "third.lab")]
            lan.lab.name_addresses(host, names)
        lan.begin(1, 2, join=[join])
        lan.wait_until_known(JOINED)
        lan.begin(3, join=[join])  # with a beacon, a Hello is the first that it hears
        lan.wait_until_known(JOINED)

        advertised = [host.disco.status()["advertise"] for host in lan.hosts]
        assert advertised == [f"{NetLab.ipv4(it)}:7800" for it in lan.lab.hosts]
        assert [it for host in lan.hosts for it in host.said() if "suspect" in it] == []
        assert lan.warnings() == []


def test_a_taken_port_and_a_late_interface_are_one_warning_each():
    with Lan(2) as lan:
        squatter = lan.program(2, f"{UDP}\nimport signal; signal.pause()")
        lan.ip(2, "address flush dev eth0")
        lan.begin(1)
        lan.begin(2, join=["beacon", "10.9.9.9:7800"])  # a seed without a route delays nothing
        assert "cannot listen on UDP port 7800" in lan.finding(2).text
        squatter.kill()
        until(lambda: "no interface" in lan[2].disco.status()["join"][0]["error"], "the next one")

        lan.renumber(2, "10.77.0.2")
        lan.wait_until_known(JOINED)
        assert len([it for it in lan.warnings() if "beacon: " in it]) == 2
        assert lan[2].disco.status()["join"][0]["error"] is None


def test_only_the_interface_of_bind_is_used_and_a_reload_applies():
    with Lan(2) as lan:
        lan.add_interface(2, "other0", "10.88.0.2/24")
        lan.begin(1, join=["beacon=7900"])
        lan.begin(2, join=["beacon=7900"], flags=["--bind", "10.88.0.2:7800"])
        until(lambda: re.search(r"sent [3-9] datagrams on other0,", lan.finding(2).text), "some")
        assert [host.disco.status()["join"][0]["found"] for host in lan.hosts] == [0, 0]
        assert ":7900" in lan.lab.run(2, ["ss", "-nlu"])

        config = Path(lan.lab.path(2, CONFIG))
        config.write_text(config.read_text().replace('"beacon=7900"', ""))
        lan[2].disco.reload()
        assert ":7900" not in lan.lab.run(2, ["ss", "-nlu"])
