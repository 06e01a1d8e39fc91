"""Each change of a host's release or kind of installation causes no event."""

import contextlib
import shutil

import pytest

from discoagent import __version__
from tests.agent.restarting import told
from tests.lab import consumers, netlab
from tests.lab.documented import (
    CLONES,
    INSTALL_WITH_PIP,
    STRICT_UMASK,
    Documented,
    bare_host,
    block,
    blocks,
)
from tests.lab.packages import (
    AS_A_SERVER,
    INSTALL,
    INSTALL_RPM,
    NEWER,
    SET_UP,
    UPGRADE,
    add_dnf,
    add_needrestart,
    built,
    configure,
    packaged_host,
)
from tests.lab.upgrading import BOTH, KEY, UNITS, busy, pids
from tests.manual.documents import MANUAL
from tests.package.building import build
from tests.releases.known import PREVIOUS, checkout

pytestmark = [pytest.mark.lab, pytest.mark.timeout(900)]

OPERATING, COMPATIBILITY = MANUAL / "operating.md", MANUAL / "compatibility.md"
MOVE, MOVE_BACK = blocks(COMPATIBILITY, "Move from pip to the package")
NEW_LIBC = """
libc=$(realpath $(ldconfig -p | grep -om1 '/.*/libc[.]so[.]6$'))
cp $libc $libc.new; mv $libc.new $libc
"""


@pytest.fixture(scope="module")
def packages(tmp_path_factory):
    return built(tmp_path_factory)


def test_with_apt_and_needrestart(packages, tmp_path):
    """Each step replaces the interpreter of a running `discoctl run`."""
    build(checkout(PREVIOUS, tmp_path)).parent.move(packages / "previous")
    rollback = block(COMPATIBILITY, "Upgrade", 2).replace("VERSION", PREVIOUS.version)
    with netlab.NetLab(2) as lab, packaged_host(packages, lab) as host:
        host.do(f"{INSTALL}\n{SET_UP}", f"{CLONES}/previous")
        add_needrestart(host)
        with busy(host, lab) as site:
            site.changes_to(__version__, UPGRADE, f"{CLONES}/first")
            site.restart_application()
            site.changes_to(NEWER, UPGRADE, f"{CLONES}/newer")
            site.changes_to(PREVIOUS.version, rollback, f"{CLONES}/previous")
            site.restart_application()


@pytest.mark.release_only
def test_a_job_upgrades_the_package_and_ends_as_usual(packages):
    with netlab.NetLab(2) as lab, packaged_host(packages, lab) as host:
        host.do(f"{INSTALL}\n{SET_UP}", f"{CLONES}/first")
        host.do("discoctl register web --static --port 7800 --check tcp; discoctl wait web")

        said = host.do(f"discoctl turn --keep web=0 --settle 1s -- {UPGRADE}", f"{CLONES}/newer")

        assert said.endswith(" is back\n")
        assert NEWER in host.do("discoctl members")
        assert (host.turns(), "passing" in host.do("discoctl list web")) == (set(), True)


def test_needrestart_restarts_the_agent_after_a_fix_of_the_c_library(packages):
    with netlab.NetLab(2) as lab, packaged_host(packages, lab) as host:
        host.do(f"{INSTALL}\n{SET_UP}systemctl start discoagent-http", f"{CLONES}/first")
        add_needrestart(host)
        before = pids(host)
        host.do("needrestart -l")
        assert pids(host) == before

        host.do(f"{NEW_LIBC}needrestart -l")
        assert {"0", *before}.isdisjoint(pids(host))


@pytest.mark.release_only
def test_with_dnf(packages):
    downgrade = block(OPERATING, "Install on RHEL", 1).replace("VERSION", __version__)
    with netlab.NetLab(2) as lab, packaged_host(packages, lab) as host:
        add_dnf(host)
        assert "discoctl init --keygen" in host.do(INSTALL_RPM, f"{CLONES}/first")
        assert host.do("systemctl list-units --no-legend 'discoagent*'") == ""
        terms = host.do("rpm --query --queryformat %{LICENSE} discoagent").split(" AND ")
        assert {"MIT", "MPL-2.0", "Python-2.0", "Zlib"} <= set(terms)  # from each kind of source
        owned = host.do("rpm --query --list discoagent").split()
        assert [it for it in owned if host.path(it).is_dir() and "/discoagent" not in it] == []
        host.do(SET_UP)
        with busy(host, lab) as site:
            site.changes_to(NEWER, INSTALL_RPM, f"{CLONES}/newer")
            site.changes_to(__version__, downgrade, f"{CLONES}/first")
            assert host.do("rpm --verify discoagent") == ""
            assert host.do("find /usr/lib/systemd -name 80-discoagent.preset") != ""

            host.do("dnf remove discoagent")
            site.peer.witness.until("removed", "kept")
            assert ("removed", "kept", "node-left") in told(site.peer.witness.events)
        assert pids(host) == ["0", "0"]
        assert host.do("find /usr/bin /usr/lib /usr/share -maxdepth 3 -name '*discoagent*'") == ""
        assert host.path(KEY).exists()


def test_a_purge_beside_another_installation_keeps_its_key_and_state(packages):
    kept = [KEY, "/var/lib/discoagent/agent.db"]
    unit = {f"{UNITS}/discoagent.service": "[Service]\nExecStart=/opt/discoagent/bin/discoagent\n"}
    with Documented(unit | dict.fromkeys(kept, "theirs"), binds=[f"{packages}:{CLONES}"]) as host:
        purge = f"{CLONES}/files/DEBIAN/postrm purge"

        assert "were not deleted" in host.do(purge)
        assert all(host.path(it).exists() for it in kept)

        host.do(f"rm {UNITS}/discoagent.service; {purge}")
        assert not any(host.path(it).exists() for it in kept)


@contextlib.contextmanager
def previous_release_by_pip(lab, directory):
    """Boot a host on which pip has installed the previous release."""
    checkout(PREVIOUS, directory)
    with bare_host(directory, lab.command(1, [])) as host:
        host.do(AS_A_SERVER)
        host.do(INSTALL_WITH_PIP, f"{CLONES}/{PREVIOUS}")
        host.do("/opt/discoagent/bin/pip install -q h2")  # the extra `xds`
        yield host


@pytest.mark.release_only
def test_from_pip_to_the_package(packages, tmp_path):
    """Until the move, the package leaves the other installation alone."""
    shutil.copytree(packages / "first", tmp_path / "first")
    move_back = MOVE_BACK.replace("--door http", "--door http --door dns --door xds")
    move_back = move_back.replace("discoagent-http", consumers.UNITS)
    with (
        netlab.NetLab(2) as lab,
        previous_release_by_pip(lab, tmp_path) as host,
        busy(host, lab) as site,
    ):
        before = pids(host)
        said = host.do(INSTALL, f"{CLONES}/first")
        assert f"  {MOVE.splitlines()[-1]}\n" in said.replace("\r", "")
        # The scripts of an upgrade and of a purge, without the time for the files.
        configure(host)
        host.do("cd /var/lib/dpkg/info; ./discoagent.prerm remove; ./discoagent.postrm purge")
        configure(host)
        assert pids(host) == before
        assert host.path(KEY).exists()

        site.changes_to(__version__, MOVE)
        assert host.path("/opt/discoagent/bin/discoctl").exists()
        assert host.do(f"find {UNITS} /usr/local/bin -name 'disco*' -xtype l") == ""
        for unit in BOTH:
            assert host.property("UnitFileState", unit) == "enabled"
            assert f"path=/usr/bin/{unit} " in host.property("ExecStart", unit)
        assert host.do("discoctl --version") == f"discoctl {__version__}\n"
        assert host.do("discoagent --check-config") == "the configuration is valid\n"

        site.changes_to(PREVIOUS.version, move_back)
        assert host.do(f"find {UNITS} /usr/local/bin -name 'disco*' -xtype l") == ""
        assert all("path=/opt/" in host.property("ExecStart", unit) for unit in BOTH)


@pytest.mark.release_only
def test_from_pip_to_pip(tmp_path):
    upgrade = block(COMPATIBILITY, "Upgrade with pip").replace("[http,", "[http,xds,")
    with (
        netlab.NetLab(2) as lab,
        previous_release_by_pip(lab, tmp_path) as host,
        busy(host, lab) as site,
    ):
        site.changes_to(__version__, STRICT_UMASK + upgrade, f"{CLONES}/today")
        site.restart_application()
