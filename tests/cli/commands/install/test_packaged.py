"""`install-units` and `uninstall-units` of the Debian package, in directories of the test."""

from pathlib import Path

import pytest

from discoagent.cli import programs
from discoagent.cli.commands.install import installation

UNITS, PACKAGED = "etc/systemd/system", "/usr/lib/systemd/system"
CONFIG, RULES = "etc/discoagent/agent.toml", "etc/tmpfiles.d/discoagent.conf"
OWNERS = f"{UNITS}/discoagent.service.d/10-owners.conf"


class Host:
    """A root directory, and `install-units` of either installation for it."""

    def __init__(self, root, ask, monkeypatch):
        self.root, self._ask, self._patch = root, ask, monkeypatch
        monkeypatch.setattr(programs, "directory", lambda: Path("/opt/discoagent/bin"))
        monkeypatch.setattr(programs, "obstacle", lambda *_: None)

    def install_units(self, *options, packaged=True):
        self._patch.setattr(programs, "is_packaged", lambda: packaged)
        ran = self._ask("install-units", "--root", self.root, "-o", "json", *options)
        assert ran.code == 0, ran.err
        return ran

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def link(self, name, target):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).symlink_to(target)

    def files(self):
        """Return the target of each link, and None for each file, by path."""
        return {
            str(path.relative_to(self.root)): str(path.readlink()) if path.is_symlink() else None
            for path in self.root.rglob("*")
            if path.is_symlink() or path.is_file()
        }


@pytest.fixture
def host(tmp_path, ask, monkeypatch):
    return Host(tmp_path, ask, monkeypatch)


def test_only_configuration_and_drop_ins_are_written(host):
    ran = host.install_units("--door", "http", "--drop-in", "10-owners.conf")

    assert set(host.files()) == {CONFIG, OWNERS}
    assert "systemctl enable --now discoagent discoagent-http" in ran.err


def test_the_move_from_pip(host):
    """The copies go, the links lead to the package, and masks and the user's own files stay."""
    host.install_units("--door", "http", "--drop-in", "10-owners.conf", packaged=False)
    moved = {
        f"{UNITS}/multi-user.target.wants/discoagent.service": "discoagent.service",
        f"{UNITS}/db.service.wants/discoagent-register@db.service": "discoagent-register@.service",
    }
    for name, unit in moved.items():
        host.link(name, f"/{UNITS}/{unit}")
    host.link("usr/local/bin/discoctl", "/opt/discoagent/bin/discoctl")
    kept = {
        f"{UNITS}/discoagent-dns.service": "/dev/null",
        f"{UNITS}/multi-user.target.wants/discoagent-mine.service": f"/{UNITS}/mine.service",
    }
    for name, target in kept.items():
        host.link(name, target)
    before = host.files()

    plan = host.install_units("--dry-run").json
    assert host.files() == before
    assert host.install_units().json == plan
    assert host.files() == {
        **dict.fromkeys([CONFIG, OWNERS]),
        **kept,
        **{name: f"{PACKAGED}/{unit}" for name, unit in moved.items()},
        "usr/local/bin/discoctl": "/usr/bin/discoctl",
    }
    assert {step["action"] for step in host.install_units().json} == {"keep"}


@pytest.mark.parametrize(
    "text", ["", "[Service]\nUser=discoagent\nExecStart=/usr/bin/discoagent\n"]
)
def test_a_unit_that_the_user_has_emptied_or_edited_stays(host, text):
    host.write(f"{UNITS}/discoagent.service", text)
    host.link(f"{UNITS}/multi-user.target.wants/discoagent.service", f"/{UNITS}/discoagent.service")
    before = host.files()

    host.install_units()

    assert host.files() == {**before, CONFIG: None}


def test_a_full_copy_of_each_unit_of_the_package_stays(host):
    """`systemctl edit --full` makes such a copy."""
    for unit in (it for it in installation.shipped() if it.suffix == ".service"):
        text = unit.read_text(encoding="utf-8").replace(installation.PROGRAMS, "/usr/bin/")
        host.write(f"{UNITS}/{unit.name}", f"{text}# edited\n")
    before = host.files()

    host.install_units()

    assert host.files() == {**before, CONFIG: None}


def test_another_user_of_the_agent_gets_the_keys(host):
    """The package's own rules would give them to `discoagent` at the next boot."""
    drop_in = f"{UNITS}/discoagent.service.d/user.conf"
    host.write(drop_in, "[Service]\nUser=mesh\n")
    host.install_units()
    assert "cluster.key 0400 mesh " in (host.root / RULES).read_text()

    host.write(drop_in, "")
    host.install_units()
    assert RULES not in host.files()


def test_what_still_runs_another_installation_is_named(host):
    host.write(f"{PACKAGED[1:]}/discoagent.service", "[Service]\nExecStart=/usr/bin/discoagent\n")
    assert "warning" not in host.install_units().err

    flags = "[Service]\nExecStart=\nExecStart=/opt/discoagent/bin/discoagent --node a\n"
    host.write(f"{UNITS}/discoagent.service.d/flags.conf", flags)
    host.write("usr/local/bin/discoctl", "#!/usr/bin/python3\n")
    said = host.install_units().err

    assert "discoagent.service still runs /opt/discoagent/bin/discoagent, " in said
    assert "/usr/local/bin/discoctl hides /usr/bin/discoctl " in said


def test_uninstall_units_refers_to_apt(host, ask):
    host.install_units("--drop-in", "10-owners.conf")
    ran = ask("uninstall-units", "--root", host.root)

    assert ran.code == 2
    assert "`apt-get remove discoagent`" in ran.err
    assert OWNERS in host.files()
