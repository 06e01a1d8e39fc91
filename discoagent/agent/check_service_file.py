"""`discoagent --check-config FILE`: would a reload accept this service file?"""

import asyncio
import re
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

# The first statement of a file is enough, unless it is one of Consul's settings.
_FIRST_STATEMENT = re.compile(r"^[ \t]*([^#\s].*)", re.MULTILINE)
_TOML_START = re.compile(r"\[|service\s*=\s*\[")
_HCL_CHECK = re.compile(r'"?checks?"?\s*=?\s*[\[{]|//|/\*')
_HCL_SERVICE = re.compile(r'^[ \t]*"?services?"?[ \t]*=?[ \t]*[\[{]', re.MULTILINE)


@without_log()
def check_service_file(path: Path) -> Verdict:
    """Return the verdict on the content of a file, whatever its owner and its neighbours."""
    verdict = Verdict(AGENT)
    try:
        text = read_text(path)
    except TextFileError as error:
        verdict.fail(str(error))
        return verdict
    capabilities.keep_to_ourselves()  # as a start does
    suffix = path.suffix if path.suffix in (".toml", *CONSUL_SUFFIXES) else _suffix_for(text)
    with tempfile.TemporaryDirectory() as directory:
        copy = Path(directory, f"service{suffix}")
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


def _suffix_for(text: str) -> str:
    """Tell the format by the content. In doubt it is TOML, whose reader accepts the least."""
    first = found[1] if (found := _FIRST_STATEMENT.search(text)) else ""
    if first.startswith("{"):
        return ".json"
    if not _TOML_START.match(first) and (_HCL_CHECK.match(first) or _HCL_SERVICE.search(text)):
        return ".hcl"
    return ".toml"
