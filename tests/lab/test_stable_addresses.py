"""Hosts on which the kernel prefers a temporary or floating address, or binds to any address."""

import pytest

from tests.lab.cluster import PORT, Cluster
from tests.lab.waiting import until
from tests.releases.known import RELEASES, checkout
from tests.releases.running import Code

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
