"""Hosts with systemd on which the commands of the documents run as they are printed.

pip has no index there, but wheels of the libraries that are installed beside the tests.
"""

import contextlib
import os
import re
import shutil
import sysconfig
import zipfile
from importlib import metadata

from packaging.requirements import Requirement

from tests.house.project import ROOT
from tests.lab.installed import PYTHON, Installed, binds, python
from tests.manual.documents import MANUAL

WHEELS, CLONES = "/opt/wheels", "/opt/clones"
LIBRARIES = ("click", "msgpack", "pyzmq", "aiohttp", "dnspython", "h2", "jinja2", "hatchling")
PIP = f"[global]\nno-index = true\nfind-links = {WHEELS}\ndisable-pip-version-check = true\n"
ENVIRONMENT = ("env", "-i", "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", "HOME=/run")
STRICT_UMASK = "umask 077\n"  # as on hardened hosts; the recipes must set their own
SECONDS_MAX = 240


class Documented(Installed):
    """A host on which root types commands."""

    def sh(self, script, directory="/"):
        """Run commands under `sh -e`; return how they ended."""
        script = f"cd {directory}\n{script}"
        # `env` itself runs in the host, where a library in our LD_PRELOAD may be missing.
        path = {"PATH": os.environ["PATH"]}
        return self.run(*ENVIRONMENT, "sh", "-ec", script, timeout=SECONDS_MAX, env=path)

    def do(self, script, directory="/"):
        """Run commands that have to succeed; return all that they printed."""
        done = self.sh(script, directory)
        assert done.returncode == 0, f"{script}\n{done.returncode} {done.stdout}{done.stderr}"
        return done.stdout + done.stderr


def blocks(page, heading):
    """Return the `sh` blocks below a heading of a document, up to its next main heading."""
    below = page.read_text(encoding="utf-8").partition(f"## {heading}\n")[2]
    section = below.partition("\n## ")[0]
    return re.findall(r"^```sh\n(.*?)^```", section, re.MULTILINE | re.DOTALL)


def block(page, heading, number=0):
    """Return one of these blocks."""
    return blocks(page, heading)[number]


INSTALL_WITH_PIP = block(MANUAL / "operating.md", "Install with pip")


@contextlib.contextmanager
def bare_host(directory, within=()):
    """Boot a host with the Python of the tests, and without discoagent.

    `directory` is CLONES there, with this project as `today`.
    """
    directory.chmod(0o755)
    ignored = shutil.ignore_patterns(".*", "__pycache__", "tests")
    shutil.copytree(ROOT, directory / "today", ignore=ignored)
    (wheels := directory / "wheels").mkdir()
    for distribution in _needed(LIBRARIES).values():
        _pack(distribution, wheels)
    shown = [f"{directory}:{CLONES}", f"{wheels}:{WHEELS}"]
    shown += [it for it in binds() if it.endswith(f":{PYTHON}")]
    with Documented({"/etc/pip.conf": PIP}, binds=shown, within=within) as host:
        for name in ("python3", f"python{sysconfig.get_python_version()}"):
            if (link := f"/usr/local/bin/{name}") != python():
                host.check("ln", "-sf", python(), link)
        yield host


def _needed(names):
    """Return the installed distributions of these names and all that they require, by name."""
    found = {}
    for distribution in map(metadata.distribution, names):
        required = map(Requirement, distribution.requires or ())
        further = [it.name for it in required if not it.marker or it.marker.evaluate({"extra": ""})]
        found |= {distribution.name: distribution, **_needed(further)}
    return found


def _pack(distribution, directory):
    """Make a wheel of an installed distribution."""
    tag = re.findall(r"^Tag: (.*)", distribution.read_text("WHEEL"), re.MULTILINE)[-1]
    name = re.sub(r"[-.]", "_", distribution.name)
    with zipfile.ZipFile(directory / f"{name}-{distribution.version}-{tag}.whl", "w") as wheel:
        for file in distribution.files:
            if file.parts[0] != ".." and file.suffix != ".pyc":
                wheel.write(file.locate(), str(file))
