"""The address that hosts with a beacon advertise: two networks, link-local ones, renumbering."""

import re

import pytest

from discoagent.errors import AgentUnavailable
from tests.lab.netlab import SWITCH
from tests.lab.test_addresses import CONFIG
from tests.lab.test_beacon import Lan
from tests.lab.waiting import DEADLINE, until, watched
from tests.releases.known import PREVIOUS, checkout
from tests.releases.running import Code
from tests.soak import in_soak

pytestmark = pytest.mark.lab

LAN, STORAGE, RENUMBERED, LINK_LOCAL = "10.77.0", "10.50.0", "10.88.0", "169.254.7"
MET_AGAIN = 30.0


class Networks(Lan):
    def add_storage(self):
        """Connect all hosts by a second network. The LAN has the default route."""
        self.ip(SWITCH, "link add br1 type bridge forward_delay 0", "link set br1 up")
        for host in self.lab.hosts:
            self.ip(
                SWITCH,
                f"link add s{host} type veth peer name eth1 netns {self.lab.pid(host)}",
                f"link set s{host} master br1 up",
            )
            self.ip(host, f"address add {STORAGE}.{host}/24 dev eth1", "link set eth1 up")
            self.add_gateway(host, LAN)

    def add_gateway(self, host, network):
        self.ip(host, f"route add default via {network}.254")

    def add_link_local(self, host):
        self.ip(host, f"address add {LINK_LOCAL}.{host}/16 dev eth0 scope link")

    def advertised(self):
        try:
            return [it.disco.status()["advertise"].removesuffix(":7800") for it in self.running()]
        except AgentUnavailable:
            return None

    def wait_until_on(self, *networks, within=DEADLINE):
        """Wait until the running hosts know each other on this network, or each on its own."""
        hosts = self.running()
        wanted = [f"{networks[n % len(networks)]}.{it.number}" for n, it in enumerate(hosts)]
        nodes = {it.node for it in hosts}

        def is_done():
            return all(it.knows(nodes) for it in hosts) and self.advertised() == wanted

        assert watched(is_done, within), f"{self.advertised()} instead of {wanted}, or apart"

    def wait_until_stored(self):
        hosts = self.running()
        until(lambda: all(len(it.kept_peers()) == len(hosts) - 1 for it in hosts), "stored peers")

    def restart(self, host, *flags, code=None):
        self[host].stop_agent()
        self[host].start_with("--config", CONFIG, *flags, code=code)

    def changes_of(self, host):
        """Return the addresses to which the agents of a host have moved, in order."""
        return re.findall(
            r"address (?:is|has changed from \S+ to) ([\d.]+)", "\n".join(self[host].said())
        )


@pytest.fixture(scope="module")
def old(tmp_path_factory):
    return Code(checkout(PREVIOUS, tmp_path_factory.mktemp("old")), PREVIOUS.version)


@pytest.mark.parametrize("start", [0, *(in_soak(it) for it in range(1, 20))])
def test_fresh_hosts_take_the_network_with_the_default_route(start):
    """In turn or together. In every other pair of starts, the storage network is the faster one."""
    with Networks(3) as lan:
        lan.add_storage()
        if start % 4 < 2:
            lan.lab.delay(2, 150)
        if start % 2 == 0:
            lan.begin(1)
            until(lan[1].is_ready, "the first host")
        lan.begin(*(it.number for it in lan.hosts if not it.has_agent))

        lan.wait_until_on(LAN)
        assert [lan.changes_of(it) for it in lan.lab.hosts] == [[], [], []]


def test_hosts_with_peers_keep_the_only_network_on_which_they_met():
    with Networks(2) as lan:
        lan.add_storage()
        lan.lab.split()
        lan.begin(1, 2)
        lan.wait_until_on(STORAGE)

        lan.lab.heal()
        lan.wait_until_stored()
        lan.restart(2)
        lan.wait_until_on(STORAGE)
        assert [lan.changes_of(it) for it in (1, 2)] == [[f"{STORAGE}.1"], [f"{STORAGE}.2"]]


@pytest.mark.parametrize("beside", ["nothing", "another address", in_soak("NAT")])
def test_link_local_addresses(beside):
    with Networks(2) as lan:
        for host in lan.lab.hosts:
            if beside != "another address":
                lan.ip(host, "address flush dev eth0")
            if beside == "NAT":
                lan.add_nat(host)
            lan.add_link_local(host)
        lan.begin(1, 2)

        lan.wait_until_on(LAN if beside == "another address" else LINK_LOCAL)
        assert [it for it in lan.warnings() if "address has changed" not in it] == []


def test_a_link_local_address_yields_to_dhcp_while_there_is_no_peer():
    with Networks(1) as lan:
        lan.ip(1, "address flush dev eth0")
        lan.add_link_local(1)
        lan.begin(1)
        lan.wait_until_on(LINK_LOCAL)

        lan.ip(1, f"address add {LAN}.1/24 dev eth0")
        lan.add_gateway(1, LAN)
        lan.wait_until_on(LAN)


@pytest.mark.release_only
@pytest.mark.parametrize("cause", ["a newcomer has none", "the peer has moved"])
def test_a_cluster_leaves_its_link_local_addresses(cause):
    """The last host must follow without a report, because a peer that has moved vouches for it."""
    with Networks(3) as lan:
        for host in (1, 2):
            lan.ip(host, "address flush dev eth0")
            lan.add_link_local(host)
        lan.begin(1, 2)
        lan.wait_until_on(LINK_LOCAL)

        for host in (1, 2):
            lan.ip(host, f"address add {LAN}.{host}/24 dev eth0")
        if cause == "a newcomer has none":
            lan.begin(3)
        else:
            assert not watched(lambda: f"{LAN}.2" in lan.changes_of(2), 6)
            lan.restart(1, "--advertise", f"{LAN}.1:7800")
        lan.wait_until_on(LAN)


def test_a_host_outside_the_network_of_the_others_is_told_so():
    with Networks(3) as lan:
        lan.add_storage()
        lan.begin(1, 2)
        lan.wait_until_on(LAN)
        lan.ip(3, "address flush dev eth0")
        lan.begin(3)

        until(lambda: lan.advertised() == [f"{LAN}.1", f"{LAN}.2", f"{STORAGE}.3"], "its address")
        until(lambda: "in the network of the other" in (lan.finding(3).advice or ""), "the advice")
        assert [lan.changes_of(it) for it in (1, 2)] == [[], []]


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("default_route", "agents"),
    [
        ("none", "run"),
        ("elsewhere", "run"),
        in_soak("there", "run"),
        in_soak("none", "are stopped"),
        in_soak("elsewhere", "are stopped"),
        in_soak("elsewhere", "are upgraded"),
    ],
)
def test_hosts_meet_again_after_a_renumbering(default_route, agents, request):
    with Networks(2) as lan:
        for host in lan.lab.hosts if default_route == "elsewhere" else ():
            lan.add_nat(host)
        lan.begin(1, 2, code=request.getfixturevalue("old") if "upgraded" in agents else None)
        lan.wait_until_on(LAN)
        lan.wait_until_stored()

        for host in lan.hosts if agents != "run" else ():
            host.stop_agent()
        for host in lan.lab.hosts:
            lan.renumber(host, f"{RENUMBERED}.{host}")
            if default_route == "there":
                lan.add_gateway(host, RENUMBERED)
        if agents != "run":
            lan.begin(1, 2)

        lan.wait_until_on(RENUMBERED, within=MET_AGAIN)
        for host in lan.lab.hosts:
            assert len(set(lan.changes_of(host))) == len(lan.changes_of(host))


@pytest.mark.parametrize(("size", "dhcp"), [(3, "late"), in_soak(3, "later"), in_soak(2, "later")])
def test_a_host_whose_dhcp_is_late_at_a_reboot_returns_to_the_lan(size, dhcp):
    with Networks(size) as lan:
        lan.add_storage()
        lan.begin(*lan.lab.hosts)
        lan.wait_until_on(LAN)
        lan.wait_until_stored()

        lan[2].leave()
        lan.ip(2, "address flush dev eth0")
        lan.begin(2)
        lan[2].agent.line("^ready ")
        assert not [it for it in lan[1].disco.members() if it.address.startswith("127.")]
        if dhcp == "later":
            until(lambda: lan.changes_of(2) == [f"{STORAGE}.2"], "the address in the meantime")
        if size == 2:  # its only peer follows it, once it is no longer heard on the LAN
            lan.wait_until_on(STORAGE)
        lan.renumber(2, f"{LAN}.2")
        lan.add_gateway(2, LAN)

        lan.wait_until_on(LAN, within=MET_AGAIN if size > 2 else DEADLINE)
        assert size == 2 or lan.changes_of(1) == lan.changes_of(3) == []


@pytest.mark.soak
def test_a_long_outage_of_the_lan_moves_no_host_to_the_storage_network():
    with Networks(3) as lan:
        lan.add_storage()
        lan.begin(1, 2, 3)
        lan.wait_until_on(LAN)

        lan.lab.split()
        until(lambda: f"not heard in the network of {LAN}.1" in (lan.finding(1).advice or ""), "it")
        lan.lab.heal()

        lan.wait_until_on(LAN, within=MET_AGAIN)
        assert [lan.changes_of(it) for it in lan.lab.hosts] == [[], [], []]


@pytest.mark.release_only
def test_an_upgrade_moves_no_node_and_the_releases_form_one_cluster(old):
    """As after a race of beacons, the first host is in another network than its peer."""
    with Networks(2) as lan:
        lan.add_storage()
        lan.begin(1, flags=["--bind", f"{STORAGE}.1:7800"], code=old)
        lan.begin(
            2, flags=["--bind", f"{LAN}.2:7800"], join=["beacon", f"{STORAGE}.1:7800"], code=old
        )
        lan.wait_until_on(STORAGE, LAN)
        lan.wait_until_stored()

        lan.restart(1)
        lan.wait_until_on(STORAGE, LAN)
        assert lan.changes_of(1) == []

        lan.restart(1, code=old)
        lan.wait_until_known()
        assert [it for it in lan.warnings() if "agent.db" in it] == []


@pytest.mark.soak
@pytest.mark.parametrize("network", [LAN, STORAGE])
def test_a_new_host_joins_the_previous_release_and_its_upgrade_moves_nobody(old, network):
    with Networks(3) as lan:
        lan.add_storage()
        lan.ip(SWITCH, f"link set br{int(network == LAN)} down")
        lan.begin(1, 2, code=old)
        lan.wait_until_on(network)
        lan.begin(3)
        lan.wait_until_on(network)
        lan.ip(SWITCH, f"link set br{int(network == LAN)} up")
        lan.wait_until_stored()
        before = [lan.changes_of(it) for it in lan.lab.hosts]

        for host in lan.lab.hosts:
            lan.restart(host)
            lan.wait_until_on(network)
        assert [lan.changes_of(it) for it in lan.lab.hosts] == before


def test_doctor_names_the_cause_when_no_address_can_be_chosen():
    with Networks(3) as lan:
        lan.renumber(2, f"{RENUMBERED}.2")
        lan.begin(1, 2)
        lan.begin(3, join=["exec=echo fd77::1"])

        until(lambda: "no route to those agents" in lan.finding(1).advice, "the advice")
        until(lambda: "set `bind` to [::]:7800" in lan.finding(3).text, "the advice for IPv6")
        assert [it for host in lan.hosts for it in host.said() if "127.0.0.1" in it] == []
