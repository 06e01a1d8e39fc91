"""The README's commands on the Pythons that CI lacks. It has 3.11, 3.13 and the newest one."""

import subprocess

import pytest

from tests.house.project import ROOT
from tests.package.building import environment_with_index

pytestmark = [pytest.mark.soak, pytest.mark.timeout(1800)]

LEFT_OUT = 77


@pytest.mark.parametrize("version", ["3.12", "3.14"])
def test_the_readme_works(version):
    ran = subprocess.run(
        [ROOT / ".ci/machines", f"laptop={version}"],
        env=environment_with_index(),
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    print(ran.stdout)
    if ran.returncode == LEFT_OUT:
        pytest.skip(ran.stdout.splitlines()[-1])

    assert ran.returncode == 0
    assert f"\nPython {version}." in ran.stdout
