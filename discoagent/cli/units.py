"""The setup of the agent on this host: `init install-units uninstall-units`.

`agent.toml` beside this file is the commented configuration. `install-units` installs it unless the
host has one, and `init` sets its first values.

The project's `systemd/` directory holds the files; the suffix decides where each is installed:

    NAME.service           /etc/systemd/system/
    NAME.sysusers          /etc/sysusers.d/NAME.conf
    NAME.tmpfiles          /etc/tmpfiles.d/NAME.conf
    NN-NAME.conf           /etc/systemd/system/UNIT.d/, only with --drop-in

The unit of a door is installed only with --door. The commands plan all steps before the first one
is performed, so that --dry-run can print them.
"""

import contextlib
import json
import os
import re
import socket
import subprocess
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from fnmatch import fnmatch
from functools import partial
from importlib.resources import files as resources
from pathlib import Path
from typing import NamedTuple

import click

from discoagent import endpoints
from discoagent.cli import output, programs
from discoagent.cli.command import Completer, GlobalOptions, files, subcommand, usage
from discoagent.cli.views import Column, TableView
from discoagent.errors import Conflict, DiscoError, Refused
from discoagent.model.cluster_key import ClusterKey, write_new
from discoagent.system import extras, file_rights, network, output_files, toml_files, unit_checks
from discoagent.system.text_files import TextFileError, read_text
from discoagent.system.unit_files import AGENT, BOOTED, Unit

BESIDE, CHECKOUT = "units", "systemd"  # in the installed package, and next to it in a checkout
MAN_PAGES = "manual/man"
PROGRAMS = "/opt/discoagent/bin/"  # the path of the programs in the files
PLACES = {
    ".service": "etc/systemd/system/{name}",
    ".sysusers": "etc/sysusers.d/{stem}.conf",
    ".tmpfiles": "etc/tmpfiles.d/{stem}.conf",
    ".conf": "etc/systemd/system/{unit}.service.d/{name}",
    **{f".{it}": f"usr/local/share/man/man{it}/{{name}}" for it in (1, 5, 8)},
}
DROP_IN = ".conf"
CONFIG = Path("etc/discoagent/agent.toml")
KEY, KEY_SETTING = CONFIG.with_name("cluster.key"), Path("etc/discoagent/agent.d/key.toml")
PORT = 7800
EVERY_ADDRESS, WITH_IPV6 = f"0.0.0.0:{PORT}", f"[::]:{PORT}"
UNITS_OF_DROP_INS = {"10-port-53.conf": "discoagent-dns"}  # the other ones are for the agent's unit
DOOR_USER = "discoagent-door"
DOOR = re.compile(r"discoagent-([a-z]+)[.]service")


class InstallStep(NamedTuple):
    """One step: `create`, `update`, `keep` or `remove` a file, or `run` a command."""

    action: str
    target: str
    take: Callable[[], None]


STEPS: TableView[InstallStep] = TableView(
    columns=(Column("ACTION", lambda it: it.action), Column("TARGET", lambda it: it.target)),
    to_json=lambda it: {"action": it.action, "target": it.target},
    name=lambda it: it.target,
    none="no units are installed",
    prose=True,
)
at_root = click.option(
    "--root",
    type=click.Path(path_type=Path, file_okay=False),
    default=Path("/"),
    show_default=True,
    shell_complete=files,
    help="Root directory of the host. If it is not /, only files are changed.",
)
only_to_see = click.option("--dry-run", is_flag=True, help="Only print the steps.")


def _among(names: Callable[[], list[str]]) -> Completer:
    return lambda _ctx, _param, word: [it for it in names() if it.startswith(word)]


def shipped_drop_ins() -> list[str]:
    """Return the names of the available drop-ins."""
    return [path.name for path in shipped() if path.suffix == DROP_IN]


def shipped_doors() -> list[str]:
    """Return the names of the available doors: `containers`, `dns`, `http`."""
    return [found[1] for path in shipped() if (found := DOOR.fullmatch(path.name))]


@subcommand(
    "init",
    example="discoctl init --keygen                  # on the first host\n"
    "discoctl init --join 10.0.0.1           # on each other host, once it has the key\n"
    "discoctl init ./agent.toml --bind 127.0.0.1:7900",
    exits={6: "the configuration exists already; it is not changed"},
    formats=output.NAMED,
)
@click.argument("file", required=False, metavar="[FILE]", shell_complete=files)
@click.option(
    "--join",
    "seeds",
    metavar="HOST[:PORT]",
    multiple=True,
    help="Join the cluster of the agent on HOST; repeat it for several.",
)
@click.option(
    "--bind",
    metavar="HOST[:PORT]",
    help=f"Address for other agents.  [default: {EVERY_ADDRESS} with a cluster key ({WITH_IPV6} "
    "for IPv6), else loopback]",
)
@click.option("--keygen", is_flag=True, help="Make the cluster key, unless it exists.")
def init(
    options: GlobalOptions,
    file: str | None,
    *,
    seeds: tuple[str, ...],
    bind: str | None,
    keygen: bool,
) -> int:
    """Write a first configuration for the agent on this host.

    FILE is /etc/discoagent/agent.toml by default, and the key is cluster.key beside it. All other
    settings are in the file as comments. A file in which something is set is never changed.
    """
    printer = options.printer()
    path = Path(file or Path("/", CONFIG)).absolute()
    key = path.with_name(KEY.name)
    settings = first_settings(seeds, bind, key if keygen or key.exists() else None)
    text = with_settings(_unset_configuration(path), settings)
    steps = [_key_step(key)] if keygen else []
    printer.many(_taken([*steps, _writing(path, text)], dry_run=False), STEPS)
    if key.exists():
        _give_to_agent(key, path)
    if endpoints.is_localhost_name(name := socket.gethostname()):
        printer.info(
            f"warning: this host is named {name}, like every host without a name of its own, and "
            f"only one node can have a name: set `node` in {path}"
        )
    if file is not None:
        output.next_steps("next:", [(f"discoagent --config {file}", "")], quiet=options.quiet)
        return 0
    unit = Path("/", PLACES[".service"].format(name=f"{AGENT}.service"))
    install = [] if unit.exists() else [("discoctl install-units", "the systemd unit")]
    output.next_steps("next:", [*install, *_starting([AGENT])], quiet=options.quiet)
    if "key_file" in settings:
        here = network.usual_source() or "THIS-HOST"
        here = f"[{here}]" if ":" in here else here
        commands = [
            ("discoctl install-units", ""),
            (f"scp -p root@{here}:{key} {key}", "the cluster key"),
            (f"discoctl init --join {seeds[0] if seeds else here}", ""),
            *_starting([AGENT]),
        ]
        output.next_steps("then on each further host:", commands, quiet=options.quiet)
    return 0


def first_settings(
    seeds: Iterable[str], bind: str | None, key: Path | None
) -> dict[str, str | list[str]]:
    """Return the settings of a new agent. `key` is the file of the cluster key, if there is one.

    Raises InvalidRequest if an address is malformed, or if other hosts could connect without a key.
    """
    join = [_address(it, "join") for it in seeds]
    bound = _address(bind, "bind") if bind else None
    elsewhere = [it for it in [*join, *([bound] if bound else [])] if not _is_here(it)]
    if elsewhere and key is None:
        usage(
            f"{elsewhere[0]} is not on this host, so the agents need a cluster key: copy /{KEY} "
            "from a host of the cluster, or add --keygen on the first one",
            "keygen",
        )
    if bound is None and key is not None:
        bound = WITH_IPV6 if _needs_ipv6(join) else EVERY_ADDRESS
    if bound is not None and _is_here(bound) and any(not _is_here(it) for it in join):
        usage(f"--bind: {bound} cannot be reached by {join[0]}; leave out --bind", "bind")
    found = {"bind": bound, "join": join, "key_file": str(key) if key else None}
    return {name: value for name, value in found.items() if value}


def _needs_ipv6(seeds: Iterable[str]) -> bool:
    """Return whether this host or one of the seeds has only IPv6."""
    found = endpoints.looked_up([endpoints.parse(it) for it in seeds], endpoints.LOOKUP_TIMEOUT)
    hosts = [endpoints.preferred(it).host for it in found.values()]
    return network.is_ipv6_only() or any(":" in host for host in hosts)


def _address(text: str, option: str) -> str:
    """Return HOST:PORT; without a port it is 7800."""
    text = text.strip()
    try:
        return str(endpoints.parse(text, field=f"--{option}:"))
    except ValueError as error:
        with contextlib.suppress(ValueError):
            return str(endpoints.parse(f"{text}:{PORT}"))
        usage(str(error), option)


def _is_here(address: str) -> bool:
    return endpoints.is_loopback(endpoints.parse(address).host)


def configuration() -> str:
    """Return the commented configuration, in which nothing is set."""
    return (resources("discoagent.cli") / CONFIG.name).read_text(encoding="utf-8")


def with_settings(text: str, settings: Mapping[str, str | list[str]]) -> str:
    """Return a configuration with these settings in place of their comments."""
    for key, value in settings.items():
        line = f"{key} = {json.dumps(value)}"
        if comment := re.search(rf"(?m)^#{key} = .*$", text):
            text = f"{text[: comment.start()]}{line}{text[comment.end() :]}"
        else:
            text = f"{line}\n{text}"
    return text


def _unset_configuration(path: Path) -> str:
    """Return the text of a configuration without settings, or of a new one.

    Raises Conflict if the file has settings.
    """
    if not os.path.isfile(path):  # the writer refuses a wrong path, and knows devices
        return configuration()
    try:
        text = read_text(path)
    except TextFileError as error:
        if error.errno is not None:
            with output_files.explained(path, "read"):
                raise OSError(error.errno, error.cause) from None
        raise Conflict(str(error), kind="file", field="file") from None
    if is_unset(text):
        return text
    message = f"{path}: has settings already; edit it, or remove it first"
    raise Conflict(message, kind="file", field="file")


def is_unset(text: str) -> bool:
    """Return whether a configuration has only comments, and tables without a value."""
    try:
        return not any(toml_files.parse(text, CONFIG).values())
    except TextFileError:
        return False


def _starting(units: Iterable[str]) -> list[tuple[str, str]]:
    """Return the commands that start these units and check the result."""
    return [
        (f"systemctl enable --now {' '.join(units)}", "now, and at each boot"),
        ("discoctl doctor", "finds problems in the setup"),
    ]


@subcommand(
    "install-units",
    example="discoctl install-units --dry-run\ndiscoctl install-units --drop-in 10-owners.conf\n"
    "discoctl install-units --door http --door dns --drop-in 10-port-53.conf",
    formats=output.NAMED,
)
@at_root
@click.option(
    "--drop-in",
    "drop_ins",
    metavar="NAME",
    multiple=True,
    shell_complete=_among(shipped_drop_ins),
    help="Also install this drop-in of a unit; repeat it for several.",
)
@click.option(
    "--door",
    "doors",
    metavar="NAME",
    multiple=True,
    shell_complete=_among(shipped_doors),
    help="Also install the unit of this door: http, dns or containers; repeat it for several.",
)
@click.option(
    "--keygen",
    is_flag=True,
    help=f"Also configure the cluster's key, /{KEY}; make it if it does not exist.",
)
@only_to_see
def install_units(
    options: GlobalOptions,
    root: Path,
    drop_ins: tuple[str, ...],
    doors: tuple[str, ...],
    *,
    keygen: bool,
    dry_run: bool,
) -> int:
    """Install the systemd units of the agent.

    Also creates its user, group and directories. Nothing is started. After an upgrade run the
    command again: it updates the files that differ, installed drop-ins and doors included.

    All hosts of a cluster need the same key. Run the command with --keygen on the first host; copy
    the key to each other host, then run the same command there.
    """
    printer = options.printer()
    root = root.absolute()
    _check("drop-in", drop_ins, shipped_drop_ins())
    _check("door", doors, shipped_doors())
    chosen = [*drop_ins, *(f"{AGENT}-{door}.service" for door in doors)]
    steps = [*_key_steps(root)] if keygen else []
    steps = _taken([*steps, *installation(root, chosen)], dry_run=dry_run)
    printer.many(steps, STEPS)
    obstacles = list(_obstacles(root, doors))
    for obstacle in obstacles:
        printer.info(obstacle)
    if not (obstacles or dry_run):
        output.next_steps("next:", _after_installation(root, doors, steps), quiet=options.quiet)
    return 0


def _obstacles(root: Path, chosen: Collection[str]) -> Iterator[str]:
    """Yield why the agent, or a door that is chosen or installed, would not start."""
    if obstacle := programs.obstacle(root, AGENT):
        yield f"the agent would not start: its unit {obstacle}"
        return
    for door in shipped_doors():
        name = f"{AGENT}-{door}"
        if door not in chosen and not Unit(name, root).installed:
            continue
        if problem := extras.missing(extras.OF_DOORS[door]):
            yield f"{name} would not start: {problem}"
        elif door != "containers" and (obstacle := programs.obstacle(root, DOOR_USER)):
            yield f"{name} would not start: its unit {obstacle}"


def _after_installation(
    root: Path, doors: Iterable[str], steps: Iterable[InstallStep]
) -> list[tuple[str, str]]:
    """Return the commands that put an installation in force."""
    commands = _starting([AGENT, *(f"{AGENT}-{door}" for door in doors)])
    if outdated := _running_with_changes(root, steps):
        commands = [
            ("discoagent --check-config", "says whether a restart will succeed"),
            (f"systemctl restart {' '.join(outdated)}", "the units have changed"),
            *commands,
        ]
    with contextlib.suppress(TextFileError):  # the agent reports that
        if is_unset(read_text(root / CONFIG)):
            first = "discoctl init" if (root / KEY).exists() else "discoctl init --keygen"
            commands = [(first, "on the first host; on each other host: --join HOST"), *commands]
    return commands


def _running_with_changes(root: Path, steps: Iterable[InstallStep]) -> list[str]:
    """Return the units that run, and whose file or drop-ins these steps have written."""
    if not (_is_this_host(root) and BOOTED.is_dir()):
        return []
    written = [Path(it.target) for it in steps if it.action in ("create", "update")]
    names = {name for path in written for name in (path.name, path.parent.stem)}
    return [
        unit
        for unit in (AGENT, *(f"{AGENT}-{door}" for door in shipped_doors()))
        if f"{unit}.service" in names
        and subprocess.run(["systemctl", "is-active", "--quiet", unit], check=False).returncode == 0
    ]


def _check(option: str, chosen: Iterable[str], known: Collection[str]) -> None:
    for name in chosen:
        if name not in known:
            message = f"--{option}: unknown {option} {name}; use one of {', '.join(known)}"
            usage(message, option.replace("-", "_"))


@subcommand(
    "uninstall-units",
    example="discoctl leave\ndiscoctl uninstall-units",
    formats=output.NAMED,
)
@at_root
@only_to_see
def uninstall_units(options: GlobalOptions, root: Path, *, dry_run: bool) -> int:
    """Stop the agent, and remove its systemd units.

    Configuration, state and user stay. Run `discoctl leave` first: then the other nodes remove the
    instances of this node immediately, and do not wait for a restart.
    """
    printer = options.printer()
    steps = _taken(removal(root.absolute()), dry_run=dry_run)
    printer.many(steps, STEPS)
    if steps and not dry_run:
        printer.info("not removed: /etc/discoagent, /var/lib/discoagent, and the user discoagent")
    return 0


def _taken(planned: Iterable[InstallStep], *, dry_run: bool) -> list[InstallStep]:
    """Perform the steps, unless this is a dry run; return them."""
    steps = list(planned)
    for step in [] if dry_run else steps:
        step.take()
    return steps


def shipped() -> list[Path]:
    """Return the files to install. Raises DiscoError if the package lacks them."""
    package = Path(__file__).parents[1]
    for directory in (package / BESIDE, package.parent / CHECKOUT):
        if directory.is_dir():
            found = (*directory.iterdir(), *(package / MAN_PAGES).iterdir())
            return sorted(path for path in found if path.suffix in PLACES)
    raise DiscoError(f"{package / BESIDE} is missing; reinstall discoagent from its wheel")


def installation(root: Path, chosen: Iterable[str]) -> Iterator[InstallStep]:
    """Plan the installation, with the `chosen` drop-ins and doors and those already installed."""
    wanted = set(chosen)
    written = []
    scripts = programs.on_host(programs.directory(), root)
    config = root / CONFIG
    yield _unchanged(config) if config.exists() else _writing(config, configuration())
    for path in shipped():
        place = place_of(root, path)
        if _is_optional(path) and path.name not in wanted and not place.exists():
            continue
        if _leads_away(place, root):
            yield _unchanged(place)
            continue
        text = path.read_text(encoding="utf-8").replace(PROGRAMS, f"{scripts}/")
        if path.suffix == ".tmpfiles":
            text = file_rights.tmpfiles_for(text, _user_of_agent(root))
        written.append(place)
        yield _writing(place, text)
    if _is_this_host(root):
        yield from map(_running, _announcements(written))


def _user_of_agent(root: Path) -> str | None:
    """Return the user of the agent's unit after this installation; None if it has no account."""
    (unit_file,) = (path for path in shipped() if path.name == f"{AGENT}.service")
    stays = _leads_away(place_of(root, unit_file), root)
    unit = Unit(AGENT, root, None if stays else unit_file.read_text(encoding="utf-8"))
    lacks_account = unit.is_dynamic or (_is_this_host(root) and unit.account is None)
    return None if lacks_account and unit.user != AGENT else unit.user


def _key_steps(root: Path) -> Iterator[InstallStep]:
    """Plan to make the cluster's key, unless there is one, and to name it in the configuration.

    `systemd-tmpfiles` gives it to the agent's user, also if it was copied from elsewhere.
    """
    yield _key_step(root / KEY)
    yield _writing(root / KEY_SETTING, f'key_file = "/{KEY}"\n')


def _key_step(path: Path) -> InstallStep:
    """Plan to make a cluster key, unless the file exists."""
    if path.exists():
        return _unchanged(path)
    return InstallStep("create", str(path), partial(_make_key, path))


def _make_key(path: Path) -> None:
    _make_directory(path)
    with _denied(), output_files.creating(path, "a key"):
        write_new(path, ClusterKey.new())


def _give_to_agent(key: Path, config: Path) -> None:
    """Make the key the file of the unit's user, if the unit has this configuration."""
    unit = unit_checks.unit_of(AGENT, config)
    if unit is not None and unit.account is not None:
        with contextlib.suppress(PermissionError):
            os.chown(key, unit.account.pw_uid, -1)
            key.chmod(0o400)


def removal(root: Path) -> Iterator[InstallStep]:
    """Plan to stop the agent, and to remove all files of `installation` and `enable`."""
    there = [place for place in (place_of(root, path) for path in shipped()) if place.exists()]
    live = _is_this_host(root) and BOOTED.is_dir()
    units = {place: place.name.replace("@.", "@*.") for place in there if _is_unit(place)}
    for place, instances in units.items():
        if live and instances == place.name:
            yield _running(["systemctl", "disable", "--quiet", "--now", place.name])
        elif live:
            yield _running(["systemctl", "stop", instances])
    for link in sorted((root / PLACES[".service"]).parent.glob("*.wants/*")):
        if any(fnmatch(link.name, instances) for instances in units.values()):
            yield InstallStep("remove", str(link), partial(_remove, link))
    for place in there:
        yield InstallStep("remove", str(place), partial(_remove, place))
    if live and there:
        yield _running(["systemctl", "daemon-reload"])


def _leads_away(place: Path, root: Path) -> bool:
    """Return whether this is the link of a masked unit, or one to a file outside `root`."""
    if not place.is_symlink():
        return False
    return place.is_char_device() or not place.resolve().is_relative_to(root.resolve())


def _is_optional(path: Path) -> bool:
    return path.suffix == DROP_IN or bool(DOOR.fullmatch(path.name))


def _is_unit(place: Path) -> bool:
    return place.parent.name == "system"


def _announcements(places: Iterable[Path]) -> Iterator[list[str]]:
    """Yield the commands that apply new files on this host."""
    for place in places:
        if place.parent.name == "sysusers.d":
            yield ["systemd-sysusers", str(place)]
        elif place.parent.name == "tmpfiles.d":
            yield ["systemd-tmpfiles", "--create", str(place)]
    if BOOTED.is_dir():
        yield ["systemctl", "daemon-reload"]


def _is_this_host(root: Path) -> bool:
    return root == Path("/")


def place_of(root: Path, path: Path) -> Path:
    """Return where a shipped file is installed."""
    unit = UNITS_OF_DROP_INS.get(path.name, AGENT)
    return root / PLACES[path.suffix].format(name=path.name, stem=path.stem, unit=unit)


def _writing(place: Path, text: str) -> InstallStep:
    with _denied():
        file = output_files.OutputFile(place, new_mode=0o644)
        former = file.read()
    if former == text.encode():
        return _unchanged(place)
    action = "create" if former is None else "update"
    return InstallStep(action, str(place), partial(_write, file, text))


def _unchanged(place: Path) -> InstallStep:
    return InstallStep("keep", str(place), lambda: None)


def _running(command: list[str]) -> InstallStep:
    return InstallStep("run", " ".join(command), partial(_run, command))


def _write(file: output_files.OutputFile, text: str) -> None:
    _make_directory(file.path)
    with _denied():
        file.write(text.encode())


def _make_directory(place: Path) -> None:
    """Make the directory of a file. If something else has its name, writing the file says so."""
    with _denied(), output_files.explained(place), contextlib.suppress(FileExistsError):
        place.parent.mkdir(parents=True)


def _remove(place: Path) -> None:
    """Remove a file if it exists, and the directory of a unit's drop-ins if it is then empty."""
    with _denied(), output_files.explained(place, "removed"):
        place.unlink(missing_ok=True)
    if _is_unit(place.parent):
        with contextlib.suppress(OSError):  # it does not exist, or has files of other programs
            place.parent.rmdir()


def _run(command: list[str]) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    except FileNotFoundError:
        raise DiscoError(f"{command[0]} was not found: this needs a host with systemd") from None
    if done.returncode:
        message = " ".join(done.stderr.split())
        raise DiscoError(f"`{' '.join(command)}` failed with code {done.returncode}: {message}")


@contextlib.contextmanager
def _denied() -> Iterator[None]:
    """Add the solution to an error about a missing permission."""
    try:
        yield
    except Refused as error:
        if os.geteuid() == 0:
            raise
        message = f"{error.message}; run the command as root, or choose another place"
        raise Refused(message, kind=error.kind) from None
