"""The pinned libraries of the Debian package, and how its build takes and merges wheels."""

import hashlib
import os
import re
import sys
import zipfile

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from systemd.package import wheels

PIN = r"([a-z0-9-]+)==([\w.]+)(?: \\\n    --hash=sha256:[0-9a-f]{64})+\n"


def pins(file):
    return dict(re.findall(PIN, file.read_text(encoding="utf-8")))


def wheel(directory, tag, files):
    path = directory / f"library-1-{tag}.whl"
    with zipfile.ZipFile(path, "w") as archive:
        archive.writestr("library-1.dist-info/WHEEL", f"Wheel-Version: 1.0\nTag: {tag}\n")
        metadata = "Metadata-Version: 2.1\nName: library\nVersion: 1\n"
        archive.writestr("library-1.dist-info/METADATA", metadata)
        for name, text in files.items():
            archive.writestr(name, text)
    return path


@pytest.mark.parametrize("file", wheels.declared(), ids=lambda it: it.stem)
def test_the_pins_are_those_of_the_project(file):
    """After a change of pyproject.toml, run `systemd/package/renew`."""
    pinned = pins(file)
    for required in map(Requirement, wheels.declared()[file]):
        assert pinned[canonicalize_name(required.name)] in required.specifier
    assert pinned.keys().isdisjoint(wheels.UNUSED_EXTRAS)
    # An option or a URL would tie the build to one index.
    assert re.fullmatch(rf"#[^:\n]*\n(?:{PIN})+", file.read_text(encoding="utf-8"))


def test_the_oldest_python_is_that_of_the_project():
    assert wheels.project()["project"]["requires-python"] == f">={wheels.PYTHONS[0]}"


def test_a_wheel_with_another_hash_is_refused(tmp_path, monkeypatch):
    digest = hashlib.sha256(wheel(tmp_path, "py3-none-any", {"a.py": ""}).read_bytes()).hexdigest()
    wheel(tmp_path, "py3-none-any", {"a.py": "changed"})
    (file := tmp_path / "requirements.txt").write_text(f"library==1 --hash=sha256:{digest}\n")
    monkeypatch.setenv("PIP_CONFIG_FILE", os.devnull)
    arguments = ["--no-index", f"--find-links={tmp_path}", *wheels.pinned_by(file)]

    with pytest.raises(wheels.BuildError, match=f"Expected sha256 {digest}"):
        wheels.download(sys.executable, arguments, tmp_path, "amd64", "3.14")


def test_the_wheels_of_several_pythons_are_merged(tmp_path):
    each = [wheel(tmp_path, f"{it}-{it}-x", {"a.py": "", f"b.{it}.so": it}) for it in ("c1", "c2")]

    wheels.merge(each, tmp_path / "site")

    assert set(os.listdir(tmp_path / "site")) == {
        "a.py",
        "b.c1.so",
        "b.c2.so",
        "library-1.dist-info",
    }


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"a.py": "other"}, "a.py differs between library-1-c1-c1-x.whl and library-1-c2-c2-x.whl"),
        ({"library-1.data/purelib/b.py": ""}, "belongs outside the library"),
    ],
)
def test_wheels_that_cannot_be_merged(tmp_path, files, message):
    each = [wheel(tmp_path, "c1-c1-x", {"a.py": ""}), wheel(tmp_path, "c2-c2-x", files)]

    with pytest.raises(wheels.BuildError, match=message):
        wheels.merge(each, tmp_path / "site")
