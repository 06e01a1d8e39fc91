"""`init`, `install-units` and `uninstall-units`, in directories of the test."""

import os
import re
import shutil
import stat
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest

from discoagent.cli import programs
from discoagent.cli.commands.install import init, installation, units
from discoagent.cli.commands.install import steps as install_steps
from discoagent.config import settings
from discoagent.config.config import Config, _flat, load
from discoagent.config.datacenters import GatewaySettings
from discoagent.config.settings import DOORS
from discoagent.errors import DiscoError
from discoagent.model.cluster_key import parse_keys
from discoagent.system import extras
from tests.agent.harness import scratch_directory
from tests.agent.users import as_user
from tests.cli.ctl import Ask
from tests.house.project import ROOT

UNITS = ROOT / "systemd"
ETC = Path("etc/systemd/system")
UNIT = ETC / "discoagent.service"
DROP_INS = ETC / "discoagent.service.d"
OWNERS = "10-owners.conf"
CONFIG = Path("etc/discoagent/agent.toml")
EXAMPLES = {  # settings without a default
    "node", "advertise", "join", "key_file", "labels.zone", "socket", "state_dir", "log_format",
    "policy.broadcast", "policy.listen",
    "policy.register", "policy.operators", "policy.check_networks",
    "datacenter", "gateway.key_file", "gateway.listen", "gateway.remote",
}  # fmt: skip


def tree(root: Path) -> dict[str, str]:
    """Return the text of all files below a root, by path."""
    return {
        str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if path.is_file()
    }


def put(monkeypatch: pytest.MonkeyPatch, directory: str) -> None:
    """Pretend that the programs are in this directory, and that the units can run them."""
    monkeypatch.setattr(programs, "directory", lambda: Path(directory))
    monkeypatch.setattr(programs, "obstacle", lambda *_: None)


def test_all_files_are_installed(ask: Ask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Units, user and directories are installed, and drop-ins only if named."""
    put(monkeypatch, "/opt/discoagent/bin")
    ran = ask("install-units", "--root", str(tmp_path), "-o", "json")
    found = tree(tmp_path)

    assert ran.code == 0
    assert {(it["action"], it["target"]) for it in ran.json} == {
        ("create", str(tmp_path / name)) for name in found
    }
    assert set(found) >= {str(UNIT), "etc/sysusers.d/discoagent.conf"}
    doors = {str(ETC / f"discoagent-{door}.service") for door in installation.shipped_doors()}
    doors.add(str(ETC / "haproxy-discoagent.service"))
    services = {str(ETC / path.name) for path in UNITS.glob("*.service")} - doors
    assert services == {name for name in found if name.endswith(".service")}
    assert not any(name.startswith(str(DROP_INS)) for name in found)
    assert (tmp_path / CONFIG).read_text() == init.configuration()
    assert "\n  discoctl init --keygen  " in ran.err
    assert "\n  systemctl enable --now discoagent  " in ran.err

    ask("install-units", "--root", str(tmp_path), "--drop-in", OWNERS)
    assert tree(tmp_path)[str(DROP_INS / OWNERS)] == (UNITS / OWNERS).read_text()


@pytest.mark.parametrize(
    ("library", "action"),
    [
        ("usr/lib/x86_64-linux-gnu/systemd/libsystemd-shared-252.so", "disable"),
        ("usr/lib/x86_64-linux-gnu/systemd/libsystemd-shared-255.so", "ignore"),
        ("usr/lib64/systemd/libsystemd-shared-257.7-1.fc42.so", "ignore"),
    ],
)
def test_the_preset_names_each_unit_with_an_action_that_systemd_knows(
    ask, tmp_path, library, action
):
    (tmp_path / library).parent.mkdir(parents=True)
    (tmp_path / library).touch()
    ask("install-units", "--root", tmp_path)

    lines = (tmp_path / "etc/systemd/system-preset/80-discoagent.preset").read_text().splitlines()
    rules = {line for line in lines if not line.startswith("#")}
    assert rules == {f"{action} {unit.name}" for unit in UNITS.glob("*.service")}


def test_a_door_is_installed_if_it_is_named(
    ask: Ask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its drop-in comes with it, and both are updated and removed with the rest."""
    door, drop_in = ETC / "discoagent-dns.service", ETC / "discoagent-dns.service.d/10-port-53.conf"
    put(monkeypatch, "/opt/discoagent/bin")
    named = ["--door", "dns", "--drop-in", drop_in.name]
    ran = ask("install-units", "--root", tmp_path, *named)
    assert {str(door), str(drop_in)} <= set(tree(tmp_path))
    assert "systemctl enable --now discoagent discoagent-dns" in ran.err

    (tmp_path / door).write_text("")
    ask("install-units", "--root", tmp_path)
    assert "discoagent-dns" in (tmp_path / door).read_text()
    ask("uninstall-units", "--root", tmp_path)
    assert set(tree(tmp_path)) == {str(CONFIG)}
    assert (
        "use one of containers, dns, http, proxy, xds" in ask("install-units", "--door", "tcp").err
    )


def test_the_units_have_the_programs_paths(
    ask: Ask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The units have the path of the programs as seen on the host of the root."""
    for directory in ("/usr/local/bin", str(tmp_path / "usr/local/bin")):
        put(monkeypatch, directory)
        ask("install-units", "--root", str(tmp_path))
        assert "ExecStart=/usr/local/bin/discoagent\n" in (tmp_path / UNIT).read_text()


def test_a_second_time_only_what_differs_is_touched(ask: Ask, tmp_path: Path) -> None:
    """Installed drop-ins are updated, and files of other packages are not touched."""
    ask("install-units", "--root", str(tmp_path), "--drop-in", OWNERS)
    first = tree(tmp_path)
    (tmp_path / UNIT).write_text("[Service]\n")
    (tmp_path / DROP_INS / OWNERS).write_text("[Service]\n")
    (tmp_path / DROP_INS / "mine.conf").write_text("[Service]\n")

    plan = ask("install-units", "--root", str(tmp_path), "--dry-run", "-o", "json").json
    assert (tmp_path / UNIT).read_text() == "[Service]\n"
    done = ask("install-units", "--root", str(tmp_path), "-o", "json").json
    assert done == plan
    assert {it["target"] for it in done if it["action"] == "update"} == {
        str(tmp_path / UNIT),
        str(tmp_path / DROP_INS / OWNERS),
    }
    assert tree(tmp_path) == {**first, str(DROP_INS / "mine.conf"): "[Service]\n"}


def test_a_cluster_key(ask: Ask, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """It is made on the first host, not replaced later, and named in the configuration."""
    put(monkeypatch, "/opt/discoagent/bin")
    first = ask("install-units", "--root", str(tmp_path), "--keygen")
    key = tmp_path / "etc/discoagent/cluster.key"
    made = key.read_text()
    again = ask("install-units", "--root", str(tmp_path), "--keygen")

    assert "\n  discoctl init  " in first.err
    assert again.err == first.err
    assert len(parse_keys(made, "")) == 1
    assert key.read_text() == made
    assert key.stat().st_mode & 0o777 == 0o600
    setting = (tmp_path / "etc/discoagent/agent.d/key.toml").read_text()
    assert setting == 'key_file = "/etc/discoagent/cluster.key"\n'


def test_only_installed_files_are_removed(ask: Ask, tmp_path: Path) -> None:
    """Only installed files are removed; the second time there are none."""
    mine = tmp_path / DROP_INS / "mine.conf"
    ask("install-units", "--root", str(tmp_path), "--drop-in", OWNERS)
    mine.write_text("[Service]\n")
    enabled = {
        tmp_path / ETC / "multi-user.target.wants" / "discoagent.service",
        tmp_path / ETC / "web.service.wants" / "discoagent-register@web.service",
    }
    for link in enabled:
        link.parent.mkdir()
        link.symlink_to(f"/{UNIT}")
    before = tree(tmp_path)

    plan = ask("uninstall-units", "--root", str(tmp_path), "--dry-run", "-o", "json").json
    assert tree(tmp_path) == before
    files = {str(tmp_path / name) for name in before} | set(map(str, enabled))
    assert {it["target"] for it in plan} == files - {str(mine), str(tmp_path / CONFIG)}
    assert ask("uninstall-units", "--root", str(tmp_path), "-o", "json").json == plan
    assert set(tree(tmp_path)) == {str(DROP_INS / "mine.conf"), str(CONFIG)}
    assert [path.name for path in (tmp_path / ETC).iterdir()] == [DROP_INS.name]

    again = ask("uninstall-units", "--root", str(tmp_path))
    assert (again.code, again.out) == (0, "")
    assert "no units are installed" in again.err


def test_the_commented_configuration() -> None:
    """It has all settings, each with its default unless that is none."""
    text = init.configuration()
    assert init.is_unset(text)
    shown = dict(_flat(tomllib.loads(re.sub(r"(?m)^#(?=[\w.]+ = )", "", text))))
    assert set(shown) == settings.KEYS.keys() - set(settings.TABLES) | {"labels.zone"}

    defaults = {
        "": Config("", gateway=GatewaySettings("")),
        **{table: kind() for table, kind in DOORS.items()},
    }
    differ = set()
    for key, value in shown.items():
        table, _, name = key.rpartition(".")
        row = settings.key_of(key)
        assert row is not None
        of = defaults.get(table) or getattr(defaults[""], table)
        if row.read(value) != getattr(of, name, None):
            differ.add(key)
    assert differ == EXAMPLES


def test_a_first_configuration(ask: Ask, tmp_path: Path) -> None:
    """It has what a host of a cluster needs, and is never overwritten."""
    file = tmp_path / "agent.toml"
    ran = ask("init", file, "--keygen", "--join", "10.0.0.1", "-o", "name")
    config = load(file, {}, {})

    assert ran.out.split() == [str(tmp_path / "cluster.key"), str(file)]
    assert f"\n  discoagent --config {file}\n" in ran.err
    assert (config.bind, config.join) == ("0.0.0.0:7800", ("10.0.0.1:7800",))
    assert config.key_file == str(tmp_path / "cluster.key")
    assert len(file.read_text().splitlines()) == len(init.configuration().splitlines())

    again = ask("init", file, "--bind", "127.0.0.1")
    assert again.code == 6
    assert "has settings already" in again.err
    assert load(file, {}, {}) == config
    file.write_bytes(b"node = '\xff'")
    assert ask("init", file).code == 6


@pytest.mark.parametrize(
    ("name", "warns"),
    [("localhost.localdomain", True), ("localhost", True), ("localhost-2.example", False)],
)
def test_a_first_configuration_on_a_host_without_a_name(ask, tmp_path, monkeypatch, name, warns):
    monkeypatch.setattr("socket.gethostname", lambda: name)
    ran = ask("init", tmp_path / "agent.toml")

    assert ran.code == 0
    assert (f"this host is named {name}" in ran.err) is warns
    assert (f"set `node` in {tmp_path}/agent.toml" in ran.err) is warns


def test_a_first_configuration_with_a_seed_of_ipv6(ask: Ask, tmp_path: Path) -> None:
    assert ask("init", tmp_path / "agent.toml", "--keygen", "--join", "[fd77::1]").code == 0
    assert load(tmp_path / "agent.toml", {}, {}).bind == "[::]:7800"


def test_a_first_configuration_with_a_beacon(ask, tmp_path):
    assert (
        ask("init", tmp_path / "agent.toml", "--keygen", "--beacon", "--join", "10.0.0.1").code == 0
    )
    assert load(tmp_path / "agent.toml", {}, {}).join == ("beacon", "10.0.0.1:7800")


def test_a_first_configuration_retains_comments(ask: Ask, tmp_path: Path) -> None:
    """Only the settings are added to a file in which nothing is set."""
    file = tmp_path / "agent.toml"
    file.write_text("# ours\n[timing]\n")
    assert ask("init", file, "--bind", "[::1]:7900").code == 0
    assert file.read_text() == 'bind = "[::1]:7900"\n# ours\n[timing]\n'


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--join", "10.0.0.1"], "copy /etc/discoagent/cluster.key from a host of the cluster"),
        (["--bind", "0.0.0.0"], "add --keygen on the first one"),
        (["--join", "10.0.0.1", "--bind", "127.0.0.1", "--keygen"], "leave out --bind"),
        (["--beacon"], "--beacon finds other hosts, so the agents need a cluster key"),
        (["--beacon", "--keygen", "--bind", "127.0.0.1"], "leave out --bind with --beacon"),
        (["--beacon", "--keygen", "--bind", "[fd00::1]"], "only over IPv4"),
        (["--join", "no host"], "--join: 'no host'"),
    ],
)
def test_a_first_configuration_that_could_not_work(
    options: list[str], message: str, ask: Ask, tmp_path: Path
) -> None:
    """The error has the solution, and nothing is written."""
    ran = ask("init", tmp_path / "agent.toml", *options)

    assert ran.code == 2
    assert message in ran.err
    assert tree(tmp_path) == {}


def test_a_drop_in_that_is_not_there(ask: Ask, tmp_path: Path) -> None:
    """The error names the available drop-ins, and nothing is written."""
    ran = ask("install-units", "--root", str(tmp_path), "--drop-in", "owners")
    assert ran.code == 2
    assert OWNERS in ran.err
    assert tree(tmp_path) == {}


def test_a_link_out_of_the_root_is_kept(ask: Ask, tmp_path: Path) -> None:
    """Below --root an absolute link means a file of that host, not of this one."""
    root, ours = tmp_path / "root", tmp_path / "ours"
    ours.write_text("of this host")
    (root / UNIT).parent.mkdir(parents=True)
    (root / UNIT).symlink_to(ours)

    assert ask("install-units", "--root", str(root)).code == 0
    assert (root / UNIT).read_text() == ours.read_text() == "of this host"


@pytest.mark.root
def test_a_masked_unit_stays_masked(ask: Ask, tmp_path: Path) -> None:
    """Its link leads to the null device."""
    os.mknod(tmp_path / "null", stat.S_IFCHR | 0o666, os.makedev(1, 3))
    (tmp_path / UNIT).parent.mkdir(parents=True)
    (tmp_path / UNIT).symlink_to(tmp_path / "null")
    steps = ask("install-units", "--root", str(tmp_path), "-o", "json").json

    assert {"action": "keep", "target": str(tmp_path / UNIT)} in steps
    assert (tmp_path / UNIT).is_char_device()


@pytest.mark.root
def test_a_root_that_is_not_ours(ask: Ask, monkeypatch: pytest.MonkeyPatch) -> None:
    """The exit code is 4, and the error has a solution."""
    with scratch_directory() as directory:  # other users may not enter the project's directory
        copies = [Path(shutil.copy(path, directory)) for path in installation.shipped()]
        monkeypatch.setattr(installation, "shipped", lambda: copies)
        text = init.configuration()
        monkeypatch.setattr(units, "configuration", lambda: text)
        ran = as_user(65_534, lambda: ask("install-units", "--root", "/proc/self/root"))

    assert ran.code == 4
    assert "run the command as root" in ran.err


@pytest.mark.parametrize(
    ("command", "message"),
    [
        (["no-such-command"], "no-such-command was not found"),
        (["sh", "-c", "echo out of order >&2; exit 3"], "failed with code 3: out of order"),
    ],
)
def test_a_command_that_comes_to_nothing(command: list[str], message: str) -> None:
    """The error has the command and its output."""
    with pytest.raises(DiscoError, match=message):
        install_steps.running(command).take()


def test_the_wheel_has_them(tmp_path: Path) -> None:
    """It has the files of `systemd/` but not `package/`, the configuration and the schemas."""
    build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(tmp_path)]
    subprocess.run(build, cwd=ROOT, check=True, capture_output=True, timeout=60)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        files = set(archive.namelist())
    units_in_it = {Path(name).name for name in files if name.startswith("discoagent/units/")}
    data = [*ROOT.glob("discoagent/cli/*.toml"), *ROOT.glob("discoagent/cli/schemas/*.json")]
    data += ROOT.glob("discoagent/doors/dashboard/*")
    assert units_in_it == {path.name for path in UNITS.iterdir() if path.is_file()}
    assert {str(path.relative_to(ROOT)) for path in data} <= files
    in_zip = (
        "import discoagent.aio, discoagent.cli, discoagent.doors.page as page\n"
        "assert '.whl' in page.__file__ and '<script>' in page.live().html\n"
        "discoagent.cli.main(['--help'])"
    )
    run = ["env", f"PYTHONPATH={wheel}", sys.executable, "-P", "-c", in_zip]
    assert b"Usage:" in subprocess.check_output(run, timeout=60)


def test_the_door_for_containers(tmp_path, ask) -> None:
    unit = tmp_path / ETC / "discoagent-containers.service"
    assert ask("install-units", "--root", str(tmp_path)).code == 0
    assert not unit.exists()

    assert ask("install-units", "--root", str(tmp_path), "--door", "containers").code == 0
    assert "/discoagent-containers\n" in unit.read_text()
    assert (tmp_path / "usr/local/share/man/man8/discoagent-containers.8").exists()


@pytest.mark.parametrize(
    ("drop_in", "rights"),
    [("", "0400 discoagent"), ("User=mesh", "0400 mesh"), ("User=x\nDynamicUser=yes", "0640 root")],
)
def test_the_keys_are_for_the_user_of_the_unit(ask, tmp_path, drop_in, rights):
    """An upgrade must not lock out an agent that a drop-in runs as another user."""
    (tmp_path / DROP_INS).mkdir(parents=True)
    (tmp_path / DROP_INS / "user.conf").write_text(f"[Service]\n{drop_in}\n")

    ask("install-units", "--root", str(tmp_path))

    rules = (tmp_path / "etc/tmpfiles.d/discoagent.conf").read_text()
    assert re.findall(r"(?m)^z \S+[.]key (\S+ \S+)", rules) == [rights, rights]


@pytest.mark.parametrize("door", ["containers", "dns", "http", "xds"])
def test_the_missing_extra_of_a_door_is_named(ask, tmp_path, monkeypatch, door):
    """Also at an upgrade, which does not name the door again."""
    put(monkeypatch, "/opt/discoagent/bin")
    monkeypatch.setitem(extras.OF_DOORS, door, "absent")
    monkeypatch.setitem(extras.OPTIONAL, "absent", "absent>=1")
    assert "would not start" not in ask("install-units", "--root", str(tmp_path)).err

    for words in (["--door", door], []):
        said = ask("install-units", "--root", str(tmp_path), *words).err
        assert f"discoagent-{door} would not start: absent is missing: run " in said


def test_a_running_host_stops_its_units_before_their_removal(tmp_path, monkeypatch):
    """The steps are only planned."""
    monkeypatch.setattr(installation, "is_this_host", lambda _: True)
    monkeypatch.setattr(installation, "BOOTED", tmp_path)
    for name in ("discoagent.service", "discoagent-render@.service"):
        place = installation.place_of(tmp_path, UNITS / name)
        place.parent.mkdir(parents=True, exist_ok=True)
        place.touch()

    *stops, _, _, last = (it.target for it in installation.removal(tmp_path))

    assert sorted(stops) == [
        "systemctl disable --quiet --now discoagent.service",
        "systemctl stop discoagent-render@*.service",
    ]
    assert last == "systemctl daemon-reload"
