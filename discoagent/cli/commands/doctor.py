"""`doctor` checks the setup of the agent on this host."""

import os
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from discoagent import __version__
from discoagent.api.socket_path import (
    SOCKET_NAME,
    SYSTEM_DIRECTORY,
    candidate_paths,
    client_paths,
    listening_path,
)
from discoagent.cli import output, programs
from discoagent.cli.command import GlobalOptions, subcommand
from discoagent.cli.commands.proxy.diagnosis import examine_proxy
from discoagent.cli.unlisted_units import examine_units
from discoagent.cli.views import Column, TableView, plain
from discoagent.client._sync.client import Disco
from discoagent.client.calls import Diagnosis
from discoagent.errors import AgentUnavailable, DiscoError, Refused, TimeoutExpired
from discoagent.system import accounts
from discoagent.system.unit_files import AGENT, Unit
from discoagent.system.verdicts import Verdict, run_check, split_remedy

CHECK_SECONDS = 30.0
CONNECT_SECONDS = 1.0
GROUP_MAY, ALL_MAY = 0o060, 0o006  # connecting takes the right to write; clients also read
OPEN_TO_GROUP = (
    'set socket_mode = "0660", and socket_group to the group of its users, then restart the agent'
)
DIAGNOSES: TableView[Diagnosis] = TableView(
    columns=(
        Column("STATE", lambda it: it.state),
        Column("SUBJECT", lambda it: plain(it.subject)),
        Column("FINDING", lambda it: plain(f"{it.text}; {it.advice}" if it.advice else it.text)),
    ),
    to_json=lambda it: it._asdict(),
    name=lambda it: plain(it.subject),
    none="nothing was checked",
    prose=True,
)


@subcommand(
    "doctor",
    example="discoctl doctor\ndiscoctl doctor -o json",
    exits={0: "no problem was found; there may be warnings", 1: "a problem was found"},
    formats=output.NAMED,
)
def doctor(options: GlobalOptions) -> int:
    """Find problems in the setup of the agent on this host.

    Checks its socket, address, key, limits, state directory, disk, service files, version and
    clock, the connections to and from each peer, and whether the agent would start again. Run by
    root, it checks the next start of the installed doors, too. Each problem comes with a solution.
    """
    printer = options.printer()
    found = _diagnoses(options)
    printer.many(found, DIAGNOSES)
    return 1 if any(it.state == "problem" for it in found) else 0


def _diagnoses(options: GlobalOptions) -> list[Diagnosis]:
    found, path = _socket(options)
    found += _second_agent(path)
    with ThreadPoolExecutor(1) as thread:  # beside the examination, which waits for peers
        is_of_unit = (
            path or client_paths(options.socket)[0]
        ) == f"{SYSTEM_DIRECTORY}/{SOCKET_NAME}"
        verdict = thread.submit(_check_units) if is_of_unit and os.geteuid() == 0 else None
        found += [] if path is None else _examined(options, is_of_unit=is_of_unit)
    return found if verdict is None else _with_verdict(found, verdict.result())


def _examined(options: GlobalOptions, *, is_of_unit: bool) -> list[Diagnosis]:
    with options.disco() as disco:
        try:
            found = [*_own_version(disco), *disco.examine()]
        except DiscoError as error:
            advice = "see `systemctl status discoagent`, and its log: `journalctl -u discoagent`"
            return [Diagnosis("agent", "problem", error.message, advice)]
        return [*found, *examine_units(disco), *examine_proxy()] if is_of_unit else found


def _check_units() -> Verdict:
    """Run `discoagent --check-config` if the host has the unit.

    The agent judges its own files. This adds the doors, changed units, and a new installation.
    """
    verdict = Verdict(AGENT)
    if not Unit(AGENT).installed:
        return verdict
    skipped = "the next start of the units was not checked, because"
    try:
        if (root := accounts.user_with(0)) is not None:
            accounts.groups_of(root)  # systemd would wait for the groups of the unit's user
        argv = [str(programs.directory() / AGENT), "--check-config"]
        verdict.take(AGENT, run_check(argv, seconds=CHECK_SECONDS))
    except accounts.UnansweredError:
        text = f"{skipped} groups cannot be looked up, which also holds up a start by systemd"
        verdict.warnings.append(f"{text}; {accounts.REMEDY}")
    except subprocess.TimeoutExpired:
        text = f"{skipped} `{AGENT} --check-config` had not ended after {CHECK_SECONDS:g} s"
        verdict.warnings.append(f"{text}; check whether a disk or a mount hangs")
    return verdict


def _with_verdict(found: list[Diagnosis], verdict: Verdict) -> list[Diagnosis]:
    """Add what the agent has not reported itself."""
    said = "\n".join(f"{it.text}; {it.advice}" for it in found)
    problems = [
        Diagnosis("restart", "problem", f"`{program} --check-config` fails: {text}", remedy)
        for error, program in verdict.errors.items()
        for text, remedy in [split_remedy(error)]
        if text not in said
    ]
    warnings = [
        Diagnosis("files", "warning", text, remedy)
        for text, remedy in map(split_remedy, dict.fromkeys(verdict.warnings))
        if text not in said
    ]
    if problems:
        found = [it for it in found if (it.subject, it.state) != ("restart", "ok")]
    return [*found, *warnings, *problems]


def _socket(options: GlobalOptions) -> tuple[list[Diagnosis], str | None]:
    """Check that this user and the socket's group can connect. Return also the agent's socket."""
    paths = client_paths(options.socket)
    try:
        path = listening_path(paths, CONNECT_SECONDS)
    except Refused as error:
        return [Diagnosis("socket", "problem", error.message, _how_to_get_in(paths))], None
    except (AgentUnavailable, TimeoutExpired) as error:
        advice = "run `systemctl start discoagent`; `journalctl -u discoagent` shows why it ended"
        return [Diagnosis("socket", "problem", error.message, advice)], None
    found = os.stat(path)
    mode = stat.S_IMODE(found.st_mode)
    if mode & GROUP_MAY != GROUP_MAY:
        text = f"the mode of {path} is {mode:04o}: only uid {found.st_uid} and root can connect"
        return [Diagnosis("socket", "problem", text, OPEN_TO_GROUP)], path
    users = "all users" if mode & ALL_MAY == ALL_MAY else f"the group {_group(found.st_gid)}"
    text = f"an agent listens on {path}, open to {users} (mode {mode:04o})"
    return [Diagnosis("socket", "ok", text)], path


def _own_version(disco: Disco) -> list[Diagnosis]:
    """Warn if the agent was not restarted after an upgrade."""
    agent = disco.status()["version"]
    if agent == __version__:
        return []
    text = f"discoctl has version {__version__}, but the running agent has {agent}"
    return [
        Diagnosis(
            "version",
            "warning",
            text,
            "run `systemctl restart discoagent`; instances stay registered during the restart",
        )
    ]


def _second_agent(path: str | None) -> list[Diagnosis]:
    """Report a second agent on this host: clients might connect to either.

    An agent on a socket of its own path is ignored: only clients that name the path use it.
    """
    if path not in candidate_paths():
        return []
    listening = []
    for candidate in candidate_paths():
        try:
            listening.append(listening_path([candidate], CONNECT_SECONDS))
        except DiscoError:
            continue
    if len(listening) < 2:
        return []
    text = f"more than one agent runs on this host: {', '.join(listening)}"
    advice = "stop all but one, or select one with DISCO_SOCKET"
    return [Diagnosis("second agent", "problem", text, advice)]


def _how_to_get_in(paths: list[str]) -> str:
    for path in paths:
        try:
            found = os.stat(path)
        except OSError:
            continue
        mode = stat.S_IMODE(found.st_mode)
        if mode & GROUP_MAY == GROUP_MAY:
            group = _group(found.st_gid)
            return (
                f"run `usermod -aG {group} USER`, and log in again (the socket has mode {mode:04o})"
            )
        return f"the socket has mode {mode:04o}: {OPEN_TO_GROUP}"
    return "join the group that may use the agent (socket_group in its configuration)"


def _group(gid: int) -> str:
    with suppress(accounts.UnansweredError):
        if (group := accounts.group_with(gid)) is not None:
            return group.gr_name
    return str(gid)
