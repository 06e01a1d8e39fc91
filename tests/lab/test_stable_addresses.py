"""Hosts on which the kernel prefers a temporary or floating address, or binds to any address."""

import sys
from pathlib import Path

import pytest

from discoagent.model.cluster_key import ClusterKey, write_new
from tests.lab.cluster import PORT, Cluster
from tests.lab.waiting import until
from tests.releases.known import RELEASES, checkout
from tests.releases.running import Code
from tests.soak import in_soak

pytestmark = pytest.mark.lab

V0_10 = next(it for it in RELEASES if it.version == "0.10.0")  # it takes temporary addresses


@pytest.fixture
def pair():
    with Cluster(2, ipv6=True) as made:
        made[2].endpoint = f"[::]:{PORT}"
        yield made


def ip(pair, *lines):
    pair.lab.run(2, ["ip", "-batch", "-"], "\n".join(lines))


def set_sysctl(pair, name, value):
    pair.lab.run(2, ["tee", f"/proc/sys/net/{name}"], str(value))


def kernels_choice(pair, towards):
    return pair.lab.run(2, ["ip", "route", "get", towards]).split(" src ")[1].split()[0]


def add_temporary_address(pair):
    set_sysctl(pair, "ipv6/conf/eth0/use_tempaddr", 2)
    set_sysctl(pair, "ipv6/conf/eth0/accept_dad", 0)
    ip(pair, "address change fd77::2/64 dev eth0 nodad mngtmpaddr")
    until(lambda: kernels_choice(pair, "fd77::1") != "fd77::2", "a temporary address")


def restart(pair, *flags, code=None):
    """Start the second host's agent again; return the address that it advertises."""
    host = pair[2]
    if host.has_agent:
        host.stop_agent()
    host.start_with("--insecure", "--bind", host.endpoint, *flags, code=code)
    pair.wait_until_known()
    return host.disco.status()["advertise"].rpartition(":")[0].strip("[]")


def test_a_stable_address_precedes_a_temporary_one(pair):
    pair[1].start([])
    add_temporary_address(pair)

    assert restart(pair, "--join", pair[1].endpoint) == "fd77::2"


@pytest.mark.soak
@pytest.mark.parametrize("has_seed", [True, False])
def test_an_upgrade_replaces_a_stored_temporary_address(pair, tmp_path, has_seed):
    old = Code(checkout(V0_10, tmp_path), V0_10.version)
    join = ("--join", pair[1].endpoint)
    pair[1].start([])
    add_temporary_address(pair)
    assert restart(pair, *join, code=old) == kernels_choice(pair, "fd77::1")

    assert restart(pair, *(join if has_seed else ())) == "fd77::2"


@pytest.mark.parametrize("has_seed", [True, in_soak(False)])
def test_a_node_keeps_its_address_beside_a_floating_one(pair, has_seed):
    ip(pair, "route add default via fd77::fe")
    join = ("--join", pair[1].endpoint) if has_seed else ()
    if has_seed:
        pair[1].start([])
    assert restart(pair, *join) == "fd77::2"

    ip(pair, "address add fd77::99/64 dev eth0 nodad")

    assert (kernels_choice(pair, "fd77::1"), restart(pair, *join)) == ("fd77::99", "fd77::2")


@pytest.mark.soak
def test_likewise_in_ipv4(pair):
    pair[1].endpoint, pair[2].endpoint = f"10.77.0.1:{PORT}", f"0.0.0.0:{PORT}"
    join = ("--join", pair[1].endpoint)
    pair[1].start([])
    assert restart(pair, *join) == "10.77.0.2"

    set_sysctl(pair, "ipv4/conf/eth0/promote_secondaries", 1)
    changes = ("add 10.77.0.99", "delete 10.77.0.2", "add 10.77.0.2")
    ip(pair, *(f"address {it}/24 dev eth0" for it in changes))

    assert (kernels_choice(pair, "10.77.0.1"), restart(pair, *join)) == ("10.77.0.99", "10.77.0.2")


def ask(pair, function, *cases):
    """Return the cases for which a function of `network` is true on the second host."""
    program = f"from discoagent.system.network import *\nfor it in {cases}: print({function}(*it))"
    answers = pair.lab.run(2, [sys.executable, "-c", program]).split()
    return [case for case, answer in zip(cases, answers, strict=True) if answer == "True"]


def test_which_addresses_share_a_network(pair):
    """Another interface is another network: its cable may be the only one that works."""
    ip(
        pair,
        "link add wlan0 type veth peer name ap0",
        "link set wlan0 up",
        *(f"address add {it}/24 dev eth0" for it in ("10.77.0.22", "10.88.0.2")),
        *(f"address add {it} dev eth0 nodad" for it in ("fd77::22/128", "fd88::2/64")),
        "address add 10.77.0.33/24 dev wlan0",
        "address add fd77::33/64 dev wlan0 nodad",
    )
    same = [("10.77.0.2", "10.77.0.22"), ("10.77.0.22", "10.77.0.2"), ("fd77::2", "fd77::22")]
    apart = [("10.77.0.2", it) for it in ("10.88.0.2", "10.77.0.33", "fd77::2")]
    apart += [("fd77::2", it) for it in ("fd88::2", "fd77::33", "10.77.0.2")]

    assert ask(pair, "share_network", *same, *apart) == same


@pytest.mark.parametrize("address", ["10.77.0.22", in_soak("[fd77::22]")])
def test_ip_nonlocal_bind_lets_an_agent_start_before_its_address(pair, address):
    for version in (4, 6):
        set_sysctl(pair, f"ipv{version}/ip_nonlocal_bind", 1)
    pair[2].endpoint = f"{address}:{PORT}"
    pair[2].start([])

    until(pair[2].is_ready, "the agent")


@pytest.mark.parametrize("nonlocal_bind", [0, 1])
def test_which_addresses_a_host_lacks(pair, nonlocal_bind):
    for version in (4, 6):
        set_sysctl(pair, f"ipv{version}/ip_nonlocal_bind", nonlocal_bind)
    rejecting = ("blackhole", "unreachable", "prohibit")
    ip(
        pair,
        "address add 10.77.0.22/24 dev eth0",
        "address add fd77::22/64 dev eth0 nodad preferred_lft 0",
        "address add fe80::2/64 dev eth0 nodad",
        *(f"route add {kind} fd0{it}::/64" for it, kind in enumerate(rejecting)),
    )
    own = ["10.77.0.2", "10.77.0.22", "::ffff:10.77.0.2", "127.0.1.1", "0.0.0.0", "name"]
    own += ["fd77::2", "fd77:0::22", "fe80::2%eth0", "fe80::2", "::1", "::"]
    others = ["10.77.0.1", "10.99.0.1", "::ffff:10.77.0.1", "fd77::1", "fd99::1", "fe80::1%eth0"]
    others += [f"fd0{it}::1" for it in range(len(rejecting))]

    assert ask(pair, "lacks", *zip(own + others)) == list(zip(others))


@pytest.mark.soak
@pytest.mark.parametrize(
    ("version", "peer", "own", "new"),
    [
        (4, "10.77.0.1", "10.77.0.2/24", "10.77.0.9/24"),
        (6, "[fd77::1]", "fd77::2/64", "fd77::9/64"),
    ],
)
def test_a_loss_is_noticed_with_ip_nonlocal_bind(pair, version, peer, own, new):
    """The peer's agent is stopped, so that no report reveals the loss."""
    set_sysctl(pair, f"ipv{version}/ip_nonlocal_bind", 1)
    pair[1].endpoint = f"{peer}:{PORT}"
    pair[1].start([])
    before = restart(pair, "--join", pair[1].endpoint)
    pair[1].stop_agent()

    ip(pair, f"address delete {own} dev eth0", f"address add {new} dev eth0")

    pair[2].agent.line(f"address has changed from {before} to {new.partition('/')[0]}")


def gateway_table(pair, address):
    write_new(Path(pair.lab.path(2, "/run/wan.key")), ClusterKey.new())
    return f'gateway = {{ key_file = "/run/wan.key", listen = "{address}:7802" }}'


def start_with_file(pair, text):
    file = Path(pair.lab.path(2, "/run/agent.toml"))
    file.write_text(text)
    pair[2].start_with("--insecure", "--bind", f"10.77.0.2:{PORT}", "--config", "/run/agent.toml")
    until(pair[2].is_ready, "the agent")
    return file


@pytest.mark.parametrize("host", ["10.99.0.2", "fd99::2"])
def test_a_gateway_starts_before_its_wan_address_and_accepts_on_it_later(pair, host):
    start_with_file(pair, gateway_table(pair, f"[{host}]" if ":" in host else host))
    assert any(f"does not have the address {host}" in it for it in pair[2].said())

    ip(pair, f"address add {host} dev eth0{' nodad' * (':' in host)}")
    dial = f"import socket; print(socket.create_connection(('{host}', 7802), 20).recv(1))"
    assert pair.lab.run(2, [sys.executable, "-c", dial]).strip() == repr(b"\xff")  # ZMTP


def test_a_reload_accepts_a_floating_wan_address_under_ip_nonlocal_bind(pair):
    set_sysctl(pair, "ipv4/ip_nonlocal_bind", 1)
    start_with_file(pair, "").write_text(gateway_table(pair, "10.99.0.2"))

    assert pair[2].disco.reload()["problems"] == []
    assert pair[2].disco.status()["gateways"] == [pair[2].node]
