"""The errors for a missing or old haproxy. `tests/doors/proxy` has the real one."""

import pytest

from discoagent.cli.commands.install import units
from discoagent.cli.commands.proxy import requirements

pytestmark = pytest.mark.thorough

FAKES = {
    None: "haproxy is missing",
    "echo 'HAProxy version 2.4.24-0ubuntu0 2024/10/10'": "has version 2.4, which is too old",
    "echo 'HA-Proxy version 1.8.27-493ce0b 2020/11/06'": "has version 1.8, which is too old",
    "exit 127": "does not run",
}


@pytest.fixture
def fake(tmp_path, monkeypatch):
    def make(script):
        monkeypatch.setenv("PATH", str(tmp_path))
        monkeypatch.setattr(requirements, "SYSTEM_PATH", str(tmp_path))
        if script:
            (tmp_path / "haproxy").write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / "haproxy").chmod(0o755)

    return make


@pytest.mark.parametrize("script", FAKES)
def test_each_command_names_the_cause(ask, fake, script, tmp_path, monkeypatch):
    fake(script)
    cause = FAKES[script]
    for words in (("proxy", "/tmp"), ("dev", "--proxy")):
        done = ask(*words)
        assert done.code == 2
        assert cause in done.err
        assert "install haproxy 2.6 or newer" in done.err

    monkeypatch.setattr(units, "is_this_host", lambda _: True)
    monkeypatch.setattr(units.programs, "obstacle", lambda *_: None)
    said = ask("install-units", "--root", str(tmp_path), "--door", "proxy").err
    assert "discoagent-proxy would not start" in said
    assert cause in said


@pytest.mark.parametrize("version", ["2.6.12-1", "2.10.0", "3.0.11"])
def test_a_recent_version_is_accepted(fake, version):
    fake(f"echo 'HAProxy version {version} 2026/01/01'")

    assert requirements.haproxy_problem() is None


def test_the_unit_of_haproxy_comes_only_with_that_of_the_proxy(ask, tmp_path):
    def installed(*doors):
        assert ask("install-units", "--root", str(tmp_path), *doors).code == 0
        return {it.stem for it in tmp_path.glob("etc/systemd/system/*proxy*")}

    assert installed("--door", "dns") == set()
    assert installed("--door", "proxy") == installed() == {"discoagent-proxy", "haproxy-discoagent"}


def test_a_directory_whose_sockets_would_not_fit_is_refused(ask, tmp_path):
    (directory := tmp_path / ("x" * 90)).mkdir()

    done = ask("proxy", str(directory))

    assert (done.code, "at most 85 bytes" in done.err) == (2, True)
