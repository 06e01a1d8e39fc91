"""The advice for a file that a program cannot read. The lab follows it under a real systemd."""

import errno

from discoagent.system import file_rights
from discoagent.system.text_files import TextFileError


def test_settings_may_be_opened_to_all(tmp_path):
    file = tmp_path / "agent.toml"

    said = file_rights.with_remedy(TextFileError(file, None, "denied", errno.EACCES))

    assert said.endswith(f"denied; run `chmod a+r {file}`")


def test_only_a_unit_is_told_that_it_cannot_see_a_file(monkeypatch):
    assert file_rights.hidden_remedy("/var/tmp/cluster.key") is None

    monkeypatch.setenv("INVOCATION_ID", "1")

    assert "move it to /etc/discoagent" in file_rights.hidden_remedy("/var/tmp/cluster.key")
    assert file_rights.hidden_remedy("/etc/discoagent/cluster.key") is None
