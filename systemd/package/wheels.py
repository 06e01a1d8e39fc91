"""The wheels of the Debian package: which ones it needs, their download, and their merging."""

import subprocess
import sys
import tomllib
import zipfile
from collections.abc import Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from importlib.util import find_spec
from pathlib import Path
from typing import Any

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]
REQUIREMENTS, BUILD_REQUIREMENTS = HERE / "requirements.txt", HERE / "build-requirements.txt"
PYTHONS = ("3.11", "3.12", "3.13", "3.14", "3.15")
MACHINES = {"amd64": "x86_64", "arm64": "aarch64"}  # by Debian's name of the architecture
GLIBC_MINOR = 36  # that of Debian 12, the first release with Python 3.11
UNUSED_EXTRAS = (
    "channels",
    "socketio",
    "httpx",
    "httpx2",
    "requests",
)  # for applications; no program imports them
OF_ONE_WHEEL = (".dist-info/RECORD", ".dist-info/WHEEL")  # they differ for each Python


class BuildError(Exception):
    """The work cannot go on. The message is for the user."""


def project() -> dict[str, Any]:
    """Return the content of pyproject.toml."""
    return tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))


def declared() -> dict[Path, list[str]]:
    """Return the requirements of pyproject.toml, by the file that pins them."""
    whole = project()
    extras = whole["project"]["optional-dependencies"]
    optional = [it for name in extras if name not in UNUSED_EXTRAS for it in extras[name]]
    return {
        REQUIREMENTS: [*whole["project"]["dependencies"], *optional],
        BUILD_REQUIREMENTS: whole["build-system"]["requires"],
    }


def run(purpose: str, argv: Sequence[str | Path], **options: Any) -> str:
    """Run a command, and return its output. Raises BuildError with all that it printed."""
    try:
        done = subprocess.run(argv, capture_output=True, text=True, check=False, **options)
    except FileNotFoundError:
        raise BuildError(f"cannot {purpose}: {argv[0]} is not installed") from None
    if done.returncode:
        raise BuildError(f"cannot {purpose}:\n{done.stdout}{done.stderr}".rstrip())
    return str(done.stdout)


def python_with_pip(scratch: Path) -> Path:
    """Return this interpreter if it has pip, and else that of a new virtual environment."""
    if find_spec("pip"):
        return Path(sys.executable)
    run("make a virtual environment", [sys.executable, "-m", "venv", scratch / "venv"])
    return scratch / "venv/bin/python"


def download(
    python: Path, arguments: Sequence[str], directory: Path, architecture: str, version: str
) -> list[Path]:
    """Download wheels for a version of Python into a directory of their own, and return them.

    The platforms are named, so that the choice does not depend on the host that builds.
    """
    platforms = [*(f"manylinux_2_{it}" for it in range(GLIBC_MINOR, 4, -1)), "manylinux2014"]
    directory = directory / f"{architecture}-{version}"
    options = ["--quiet", "--disable-pip-version-check", "--only-binary=:all:"]
    options += [f"--dest={directory}", "--implementation=cp", f"--python-version={version}"]
    options += [f"--platform={it}_{MACHINES[architecture]}" for it in platforms]
    purpose = f"download the wheels for Python {version} on {architecture}"
    run(purpose, [python, "-m", "pip", "download", *options, *arguments])
    return sorted(directory.glob("*.whl"))


def download_for_each_python(
    python: Path, arguments: Sequence[str], directory: Path, architecture: str
) -> list[Path]:
    """Download the wheels for all versions of Python; return each once, the oldest one's first."""
    with ThreadPoolExecutor() as threads:
        found = threads.map(
            lambda version: download(python, arguments, directory, architecture, version), PYTHONS
        )
        return list({wheel.name: wheel for wheels in found for wheel in wheels}.values())


def pinned_by(file: Path) -> list[str]:
    """Return the arguments with which pip takes exactly the wheels that a file has hashes of."""
    return ["--no-deps", "--require-hashes", f"--requirement={file}"]


def merge(wheels: Iterable[Path], directory: Path) -> None:
    """Unpack wheels into one directory.

    An extension module has the version of Python in its name, so all of them fit side by side.
    Raises BuildError if two wheels disagree on a file, because one Python would get the wrong one.
    """
    origins: dict[str, str] = {}
    for wheel in wheels:
        with zipfile.ZipFile(wheel) as archive:
            for name in (it for it in archive.namelist() if not it.endswith("/")):
                if name.partition("/")[0].endswith(".data"):
                    raise BuildError(f"{wheel.name} has {name}, which belongs outside the library")
                if name not in origins:
                    origins[name] = wheel.name
                    archive.extract(name, directory)
                elif name.endswith(OF_ONE_WHEEL):
                    continue
                elif archive.read(name) != (directory / name).read_bytes():
                    raise BuildError(f"{name} differs between {origins[name]} and {wheel.name}")
