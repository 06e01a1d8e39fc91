"""`discoagent --check-config`: would the agent and its doors start, and would a reload succeed?"""

import asyncio
import logging
import os
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from importlib import import_module
from pathlib import Path

from discoagent import __version__
from discoagent.agent import next_start
from discoagent.agent.door_processes import DoorStart
from discoagent.agent.driver import Clock, Driver
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import UserNames
from discoagent.agent.local_api.queries import Queries
from discoagent.agent.registry.local_registry import LocalRegistry
from discoagent.agent.registry.service_files import ReloadOutcome
from discoagent.config import config
from discoagent.config.config import Config
from discoagent.config.settings import DOORS
from discoagent.core.entry import MemberRecord
from discoagent.core.replica import Replica
from discoagent.errors import Refused
from discoagent.system import accounts, capabilities, file_rights, mounts, safe_paths, unit_checks
from discoagent.system.interpreter import module_command
from discoagent.system.unit_files import AGENT, CONFIG_DIRECTORY, Unit
from discoagent.system.verdicts import Verdict, run_check

# What a start imports, and the checks on demand. The unit's user may be unable to read it later.
_MODULES = ("discoagent.agent.supervisor", "difflib", "encodings.idna")


def check_config(
    load: Callable[[list[str]], Config | None], doors: DoorStart, *, has_own_paths: bool
) -> Verdict:
    """Return the verdict. `load` reads the configuration, and adds its problems to a list.

    `has_own_paths`: flags name a key, socket or state directory, so the caller means to start it.
    """
    verdict = Verdict(AGENT)
    unit = None if has_own_paths else unit_checks.unit_of(AGENT, doors.config_file)
    of_host = Verdict(AGENT)
    if unit is not None and not unit_checks.is_in_unit():
        _check_installed_doors(doors.config_file, of_host)
        _check_next_boot(unit, of_host)
    if unit is None:
        _check_agent(load, doors, verdict, starts_here=False, is_candidate=not has_own_paths)
    elif not unit_checks.check_under_systemd(unit, doors.config_file, verdict):
        for module in _MODULES:
            import_module(module)
        if not unit_checks.take_on_user(unit):
            text = f"the unit runs as {unit.user}; only root can check with the rights of that user"
            verdict.warnings.append(text)
        _check_agent(load, doors, verdict, starts_here=unit_checks.is_in_unit())
    verdict.warnings += of_host.warnings
    for text, program in of_host.errors.items():
        verdict.fail(text, of_host.code, program)
    return verdict


@contextmanager
def without_log() -> Iterator[None]:
    """Silence the parts of the agent, for the verdict has all that they would log."""
    logging.disable()
    try:
        yield
    finally:
        logging.disable(logging.NOTSET)


@without_log()
def _check_agent(
    load: Callable[[list[str]], Config | None],
    doors: DoorStart,
    verdict: Verdict,
    *,
    starts_here: bool,
    is_candidate: bool = False,
) -> None:
    """Check with the rights of this process.

    Addresses count only if it `starts_here`, because people also check files for other hosts.
    `is_candidate`: the file may be about to replace that of the unit.
    """
    capabilities.keep_to_ourselves()  # as a start does, or checks of other users are refused
    verdict.warnings += mounts.warnings()
    problems: list[str] = []
    loaded = load(problems)
    for problem in problems:
        verdict.fail(problem)
    if loaded is None or problems:
        return
    verdict.warnings += [*config.unknown_names(os.environ), *loaded.warnings]
    if is_candidate:
        _trust_user_of_unit()
    next_start.check_files(loaded, verdict)
    if starts_here:
        asyncio.run(next_start.check_addresses(loaded, verdict))
    outcome = asyncio.run(register_services(loaded))
    verdict.warnings += outcome.warnings
    for each in outcome.problems:
        verdict.fail(str(each))
    for table in doors.wanted:
        argv = [*doors.arguments(table, loaded.socket), "--check-config"]
        verdict.take(f"{AGENT}-{table}", run_check(argv, doors.environ()))


def _trust_user_of_unit() -> None:
    """Let root accept the keys, service files and directories of the user who will run."""
    if os.geteuid() == 0 and (account := Unit(AGENT).account) is not None:
        safe_paths.unit_users.add(account.pw_uid)


async def register_services(loaded: Config) -> ReloadOutcome:
    """Apply the service files to an empty registry in memory, which has the real rules and limits.

    It is closed before the event loop gets a turn, so no health check runs.
    """
    loop, clock, uid = asyncio.get_running_loop(), Clock(), os.geteuid()
    replica = Replica(
        node=loaded.node,
        incarnation=clock.wall_us(),  # of the real size, which counts for that of an entry
        cluster=loaded.cluster,
        record=MemberRecord(loaded.advertise or "127.0.0.1:7800", __version__, settled=True),
        timing=loaded.timing,
        now=clock.now(),
    )
    driver = Driver(replica, clock)
    registry = LocalRegistry(
        loop=loop,
        driver=driver,
        queries=Queries(driver),
        uid=uid,
        privileges=Privileges(uid, loaded.policy, UserNames(Workers(loop))),
        boot="",
        socket="",
        services_dir=loaded.services_dir,
        reload=lambda **_: None,
    )
    try:
        return registry.services.apply(patience=accounts.PATIENT_SECONDS)
    finally:
        registry.close()


def _check_installed_doors(config_file: Path | None, verdict: Verdict) -> None:
    """Let each door whose unit is in use check itself."""
    flags = ["--check-config", *(["--config", str(config_file)] if config_file else [])]
    commands = {}
    for table in DOORS:
        if Unit(name := f"{AGENT}-{table}").is_in_use:
            beside = Path(sys.argv[0]).resolve().with_name(name)
            module = module_command(f"discoagent.doors.{table}")
            commands[name] = [*([str(beside)] if beside.exists() else module), *flags]
    with ThreadPoolExecutor() as threads:
        for name, done in zip(commands, threads.map(run_check, commands.values()), strict=True):
            verdict.take(name, done)


def _check_next_boot(unit: Unit, verdict: Verdict) -> None:
    """Report a user that a drop-in has set after `install-units`, which decides on the keys."""
    owner = file_rights.owner_at_boot()
    has_keys = any(any(CONFIG_DIRECTORY.glob(name)) for name in file_rights.KEY_NAMES)
    if has_keys and owner not in (None, unit.user):
        verdict.fail(
            f"{file_rights.tmpfiles_in_force()} gives the keys to the user {owner} at each boot, "
            f"but the agent runs as {unit.user}; run `discoctl install-units`",
            Refused.code,
        )
