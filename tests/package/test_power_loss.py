"""What the package's scripts have written is on the disk when they end."""

import shutil
import subprocess
import sys

import pytest

from tests.house.project import ROOT

SCRIPTS = ROOT / "systemd/package"
# A copy of the loop device's file is the disk after a power loss.
POWER_LOSS = """
set -e
mount -o loop disk lib
units=lib/discoagent/site-packages/discoagent/units
mkdir -p $units lib/discoagent/bin
echo 'ignore discoagent.service' >$units/discoagent.preset
echo 'pass' >$units/module.py
ln -s "$1" lib/discoagent/bin/python
sync -f lib
sh script "$2"
cp disk copy
mount -o loop copy later
find later -type f -size +0 -printf '%f\\n'
diff -r lib later >&2
"""


@pytest.mark.root("namespaces")
@pytest.mark.parametrize(
    ("script", "argument", "written"),
    [
        ("postinst", "abort-upgrade", ".pyc"),
        ("postinst", "triggered", "80-discoagent.preset"),
        ("rtupdate", "rtupdate", ".pyc"),
    ],
)
def test_a_power_loss_after_a_script(tmp_path, script, argument, written):
    def run(*argv):
        return subprocess.run(argv, cwd=tmp_path, capture_output=True, text=True, check=False)

    for name in ("lib", "later"):
        (tmp_path / name).mkdir()
    if not shutil.which("mkfs.ext4"):
        pytest.skip("missing: mkfs.ext4")
    assert run("mkfs.ext4", "-q", "disk", "8M").returncode == 0
    if run("unshare", "--mount", "mount", "-o", "loop,ro", "disk", "lib").returncode:
        pytest.skip("missing: a loop device with ext4")
    text = "".join((SCRIPTS / f"{it}.sh").read_text() for it in ("shared", script))
    (tmp_path / "script").write_text(text.replace("/usr/lib/", "lib/"))

    ran = run("unshare", "--mount", "sh", "-c", POWER_LOSS, "sh", sys.executable, argument)
    assert ran.returncode == 0, ran.stderr
    assert written in ran.stdout
