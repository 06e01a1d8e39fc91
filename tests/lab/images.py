"""The image of the examples and its base, made without a registry."""

import os
import shutil
import subprocess
import sys
import tarfile
from functools import partial
from pathlib import Path

from systemd.package.wheels import BUILD_REQUIREMENTS, REQUIREMENTS
from tests.house.project import PACKAGE
from tests.lab import podman
from tests.lab.documented import block
from tests.lab.enclosed_engines import EnclosedPodman
from tests.lab.engine import lacking
from tests.package.building import SECONDS_MAX, copy_of_project, environment_with_index

BASE, EXAMPLE = "localhost/base", "localhost/discoagent"
GUIDE = PACKAGE / "manual" / "containers.md"
BASE_OPTIONS = ("--variant=essential", "--include=libstdc++6")


def missing():
    """Name all that is needed and not here."""
    python = ["a Python with a directory of its own"] if sys.base_prefix == "/usr" else []
    return podman.missing() + lacking({"mmdebstrap": "mmdebstrap"}) + python


def base_archive(directory):
    """Return a tar file of Debian 12 with our Python, and with the pinned wheels in /wheels."""
    archive = Path(os.environ.get("DISCO_TEST_BASE") or directory / "base.tar")
    if archive.exists():
        return archive
    run = partial(subprocess.run, check=True, env=environment_with_index())
    sources = (Path("/etc/apt", it) for it in ("sources.list", "sources.list.d/debian.sources"))
    made, wheels = directory / "unfinished.tar", directory / "wheels"
    run(["mmdebstrap", "--quiet", *BASE_OPTIONS, "bookworm", made, *filter(Path.exists, sources)])
    download = [sys.executable, "-m", "pip", "download", "-q"]
    for pins in (REQUIREMENTS, BUILD_REQUIREMENTS):
        run([*download, "--only-binary=:all:", "-d", wheels, "-r", pins])
    with tarfile.open(made, "a") as tar:
        tar.add(wheels, "wheels")
        tar.add(Path(sys.base_prefix).resolve(), "opt/python", filter=_without_bytecode)
        link = tarfile.TarInfo("usr/local/bin/python3")
        link.type, link.linkname = tarfile.SYMTYPE, "/opt/python/bin/python3"
        tar.addfile(link)
    shutil.move(made, archive)
    return archive


def _without_bytecode(entry):
    """The default base, python:3.15-slim, has none either."""
    return None if entry.name.endswith("/__pycache__") else entry


def import_base(engine, archive):
    """Give an engine the image BASE, in which pip needs no index."""
    pip = ("--change", "ENV PIP_NO_INDEX=1", "--change", "ENV PIP_FIND_LINKS=/wheels")
    _run(engine, *engine.client, "import", *pip, archive, BASE)


def example_archive(directory):
    """Build the image EXAMPLE by the guide's command; return the tar file of `docker save`."""
    base, archive = base_archive(directory), directory / "example.tar"
    _, *build, context = block(GUIDE, "The image").split()
    build += ["--build-arg", f"BASE={BASE}", "--pull=never", context]
    with EnclosedPodman() as engine:
        import_base(engine, base)
        _run(engine, "env", "-C", copy_of_project(directory), *engine.client, *build)
        _run(engine, *engine.client, "save", "--output", archive, EXAMPLE)
    return archive


def _run(engine, *argv):
    subprocess.run(engine.inside(*argv), check=True, timeout=SECONDS_MAX)
