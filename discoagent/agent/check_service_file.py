"""`discoagent --check-config FILE`: would a reload accept this service file?"""

import asyncio
import tempfile
from pathlib import Path

from discoagent.agent.check_config import register_services, without_log
from discoagent.agent.registry.service_reader import CONSUL_SUFFIXES
from discoagent.config.config import Config
from discoagent.system import capabilities
from discoagent.system.escapes import printable
from discoagent.system.text_files import TextFileError, read_text
from discoagent.system.unit_files import AGENT
from discoagent.system.verdicts import Verdict

SUFFIXES = (".toml", *CONSUL_SUFFIXES)


@without_log()
def check_service_file(path: Path, installed_as: Path | None) -> Verdict:
    """Return the verdict on the content of a file, whatever its owner and its neighbours.

    As in the agent, only the suffix of the installed name decides the format.
    """
    verdict = Verdict(AGENT)
    name = installed_as or path
    if name.suffix not in SUFFIXES:
        verdict.fail(
            f"{printable(str(name))}: the agent reads only files that end in {', '.join(SUFFIXES)}"
            "; give the installed name, as in `--as web.toml`"
        )
        return verdict
    try:
        text = read_text(path)
    except TextFileError as error:
        verdict.fail(str(error))
        return verdict
    capabilities.keep_to_ourselves()  # as a start does
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, f"service{name.suffix}")
        copy.touch(0o600)
        copy.write_text(text, encoding="utf-8")
        outcome = asyncio.run(register_services(Config("check", services_dir=directory)))

    def named(message: object) -> str:
        return str(message).replace(printable(str(copy)), printable(str(path)))

    verdict.warnings += map(named, outcome.warnings)
    for problem in outcome.problems:
        if problem.field == "service_id":  # the service may be in another file
            verdict.warnings.append(named(problem))
        else:
            verdict.fail(named(problem))
    return verdict
