"""What `--check-config` foresees of the next boot. The lab has the tests with a real systemd."""

from types import SimpleNamespace

import pytest

from discoagent.agent import check_config
from discoagent.errors import Refused
from discoagent.system import file_rights
from discoagent.system.verdicts import Verdict
from tests.house.project import ROOT


@pytest.mark.parametrize(("user", "code"), [("discoagent", 0), ("mesh", Refused.code)])
def test_the_keys_must_go_to_the_user_of_the_unit(tmp_path, monkeypatch, user, code):
    (tmp_path / "cluster.key").touch()
    monkeypatch.setattr(check_config, "CONFIG_DIRECTORY", tmp_path)
    monkeypatch.setattr(file_rights, "TMPFILES", ROOT / "systemd/discoagent.tmpfiles")
    verdict = Verdict("discoagent")

    check_config._check_next_boot(SimpleNamespace(user=user), verdict)

    assert verdict.code == code
    assert [f"runs as {user}; run" in it for it in verdict.errors] == [True] * bool(code)
