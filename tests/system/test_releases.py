"""The warning of mixed releases. `tests/releases/test_running_programs.py` has a real gunicorn."""

import shutil
import subprocess
import sys

import pytest

from discoagent import __version__
from tests.house.project import PACKAGE

PACKAGES = ("client._async", "phoenix", "adapters", "adapters.messaging")
IMPORT_ALL = "\n".join(f"import discoagent.{it}" for it in PACKAGES)
UPGRADE = "with open(discoagent.__file__, 'a') as file: file.write({!r})"
# Like Nuitka's, this loader has no `get_code`, and registers each module that it creates or runs.
COMPILED = """
class Loader:
    def create_module(self, spec):
        sys.modules[spec.name] = module = type(sys)(spec.name)
        return module
    def exec_module(self, module):
        sys.modules[module.__name__] = module
        discoagent.__loader__.exec_module(module)
discoagent.__spec__.loader = Loader()
"""


@pytest.fixture
def root(tmp_path):
    """A directory with a copy of the files that these packages load."""
    names = [f"{it.replace('.', '/')}/__init__.py" for it in (*PACKAGES, "client", "system")]
    for name in ("__init__.py", "system/releases.py", *names):
        copy = tmp_path / "root" / "discoagent" / name
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(PACKAGE / name, copy)
    return tmp_path / "root"


def log_of(path, *lines):
    program = "\n".join(["import sys; sys.path.insert(0, sys.argv[1]); import discoagent", *lines])
    argv = [sys.executable, "-I", "-S", "-B", "-c", program, path]
    return subprocess.run(argv, capture_output=True, text=True, check=True).stderr.splitlines()


@pytest.mark.parametrize("package", PACKAGES)
def test_the_first_import_after_an_upgrade_warns_once(root, package):
    earlier = [f"import discoagent.{it}" for it in PACKAGES[: PACKAGES.index(package)]]
    upgrade, imported = UPGRADE.format("__version__ = '99.0'"), "print('imported', file=sys.stderr)"

    log = log_of(root, *earlier, upgrade, f"import discoagent.{package}", imported, IMPORT_ALL)

    assert f"loaded discoagent {__version__}, but its files are now those of 99.0" in log[0]
    assert log[1:] == ["imported"]


def test_unchanged_zipped_and_broken_files_cause_no_warning(root):
    assert log_of(root, IMPORT_ALL) == []
    assert log_of(shutil.make_archive(str(root), "zip", root), IMPORT_ALL) == []
    assert log_of(root, UPGRADE.format("half written ("), IMPORT_ALL) == []


def test_the_check_leaves_the_loaded_package_alone(root):
    upgrade = UPGRADE.format("__version__ = '99.0'")
    report = "print(discoagent.__version__, discoagent.client.__name__, file=sys.stderr)"

    for prelude in (COMPILED, upgrade):
        assert log_of(root, prelude, IMPORT_ALL, report)[-1] == f"{__version__} discoagent.client"
