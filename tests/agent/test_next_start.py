"""`--check-config` and `doctor` say what the next start would, here without systemd.

`tests/lab/test_service_verdicts.py` has the rights of the units.
"""

import os
import socket
import sys

import pytest

from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.test_command import ran
from tests.machines.probes import own_group
from tests.processes import Running

pytestmark = pytest.mark.thorough


@pytest.fixture
def directory():
    with scratch_directory() as directory:
        (directory / "services.d").mkdir(0o755)
        write_new(directory / "key", ClusterKey.new())
        configure(directory, "")
        yield directory


def configure(directory, text):
    state = f'state_dir = "{directory}/state"'
    (directory / "agent.toml").write_text(f'key_file = "key"\n{state}\n{text}')


def started(directory):
    return start_agent(directory, arguments=["--config", str(directory / "agent.toml")])


def checked(directory, *flags):
    return ran("--config", str(directory / "agent.toml"), "--node", "n", "--check-config", *flags)


def findings(agent, subject):
    with agent.raw() as asker:
        rows = asker.ask("examine")["diagnoses"]
    return [(state, f"{text}; {advice}") for it, state, text, advice in rows if it == subject]


def later_state(directory):
    (directory / "state").mkdir(0o700)
    (directory / "state/agent.ledger").write_bytes(b"discoagent format 99")


def open_state(directory):
    (directory / "state").mkdir()
    (directory / "state").chmod(0o777)


@pytest.mark.parametrize(
    ("spoil", "code"),
    [
        (later_state, 2),
        (open_state, 4),
        (lambda it: (it / "run").rmdir(), 4),
        (lambda it: (it / "run/socket").touch(), 2),
    ],
)
def test_the_check_fails_as_the_start_does(directory, spoil, code):
    """With its message and its exit code."""
    (directory / "run").mkdir(0o755)
    configure(directory, f'socket = "{directory}/run/socket"')
    spoil(directory)

    verdict = checked(directory)
    start = ran("--config", str(directory / "agent.toml"), "--node", "n", "--bind", "127.0.0.1:0")

    assert (verdict.returncode, start.returncode) == (code, code)
    assert verdict.stderr.removeprefix("discoagent: ") in start.stderr


def test_the_check_has_the_limits_of_the_registry_and_runs_no_command(directory):
    mark = directory / "ran"
    (directory / "services.d/a.toml").write_text(
        f'[[service]]\nname = "a"\ncheck = [{{ exec = "touch {mark}" }}]\n'
    )
    assert checked(directory).returncode == 0
    tags = [f"{number}{'x' * 1000}" for number in range(20)]
    (directory / "services.d/b.toml").write_text(f'[[service]]\nname = "b"\ntags = {tags}\n')

    verdict = checked(directory)
    assert not mark.exists()
    with started(directory) as agent, agent.raw() as asker:
        (problem,) = asker.ask("reload")["problems"]

    assert verdict.returncode == 2
    assert verdict.stderr.endswith(f"b.toml:1: {problem['message']}\n")


def test_the_check_includes_the_doors_that_the_agent_runs(directory):
    (directory / "token").write_text("two words")
    configure(directory, 'http.token_file = "token"')
    assert checked(directory).returncode == 0

    verdict = checked(directory, "--http", "127.0.0.1:0")

    assert verdict.returncode == 2
    assert verdict.stderr.startswith("discoagent-http: http.token_file: ")


def test_a_token_that_others_may_read_is_a_warning(directory):
    (token := directory / "token").write_text("secret")
    token.chmod(0o644)
    configure(directory, 'http.token_file = "token"')
    warning = f"warning: http.token_file: {token} may be read by all users; chmod 600 it"
    door = [sys.executable, "-m", "discoagent.doors.http", "--config", f"{directory}/agent.toml"]

    with Running([*door, "--check-config"]) as check:
        assert (check.code(), check.lines) == (0, [warning, "the configuration is valid"])
    with Running([*door, "--listen", "127.0.0.1:0", "--socket", f"{directory}/none"]) as running:
        running.line(warning)


@pytest.mark.parametrize(
    ("check", "mode", "is_warned"),
    [
        ('http = "http://me:word@localhost:1/"', 0o644, True),
        ('http = "http://localhost:1/", header = { X-Api-Key = "word" }', 0o644, True),
        ('http = "http://me:word@localhost:1/"', 0o600, False),
        ('http = "http://localhost:1/", header = { Host = "shop" }', 0o644, False),
    ],
)
def test_a_password_that_others_may_read_is_a_warning(directory, check, mode, is_warned):
    file = directory / "services.d/a.toml"
    file.write_text(f'[[service]]\nname = "a"\ncheck = [{{ {check} }}]\n')
    file.chmod(mode)

    verdict = checked(directory)

    assert verdict.returncode == 0
    assert verdict.stderr.startswith(f"warning: {file}: has a password") == is_warned


def test_doctor_judges_the_files_as_they_are_now(directory):
    with started(directory) as agent:
        assert [state for state, _ in findings(agent, "restart")] == ["ok"]
        (directory / "key").chmod(0o644)
        ((state, text),) = findings(agent, "restart")
        assert (state, "may be read by other users" in text) == ("problem", True)

        (directory / "key").chmod(0o600)
        configure(directory, "colour = 1")
        ((state, text),) = findings(agent, "restart")
        assert (state, "unknown key 'colour'" in text) == ("problem", True)

        configure(directory, 'gateway = { key_file = "key", listen = "192.0.2.1:7802" }')
        assert [state for state, _ in findings(agent, "restart")] == ["ok"]
        ((state, text),) = findings(agent, "gateways")
        assert (state, "does not have the address 192.0.2.1" in text) == ("warning", True)


def test_a_key_that_the_group_of_the_socket_may_read_is_a_warning(directory):
    (directory / "key").chmod(0o640)
    configure(directory, f'socket_group = "{own_group().gr_name}"')
    said = f"{directory}/key may be read by the group {own_group().gr_name}"

    with started(directory) as agent:
        agent.logged(f"warning: {said}")
        assert [it for it, text in findings(agent, "key") if said in text] == ["warning"]
        (directory / "key").chmod(0o600)
        assert [state for state, _ in findings(agent, "key")] == ["ok"]


def test_a_key_file_without_the_key_in_use_is_a_warning_until_it_is_reloaded(directory):
    new = ClusterKey.new()
    with started(directory) as agent, agent.raw() as asker:
        asker.ask("change-keys", action="install", key=new.word)
        asker.ask("change-keys", action="use", key=new.fingerprint)
        (text,) = (text for state, text in findings(agent, "key") if state == "warning")
        assert "lacks the key in use" in text
        assert new.fingerprint in text

        with (directory / "key").open("a") as file:
            file.write(new.to_text())
        assert asker.ask("reload", dry_run=True)["config"]["changed"] == ["key_file"]
        assert asker.ask("reload")["config"]["changed"] == ["key_file"]
        assert asker.ask("reload")["config"]["changed"] == []
        assert [state for state, _ in findings(agent, "key")] == ["ok"]


def test_a_reload_shows_a_changed_wan_key(directory):
    write_new(directory / "wan.key", ClusterKey.new())
    configure(directory, 'gateway.key_file = "wan.key"')
    with started(directory) as agent, agent.raw() as asker:
        assert asker.ask("reload")["config"]["changed"] == []
        (directory / "wan.key").write_text(ClusterKey.new().to_text())
        assert asker.ask("reload")["config"]["changed"] == ["gateway"]


@pytest.mark.root
def test_doctor_notices_a_new_port_that_another_user_has(directory):
    with socket.socket() as other, started(directory) as agent:
        os.fchown(other.fileno(), 65_534, 65_534)
        other.bind(("127.0.0.1", 0))
        other.listen()
        listen = f"127.0.0.1:{other.getsockname()[1]}"
        configure(directory, f'gateway = {{ key_file = "key", listen = "{listen}" }}')

        ((state, text),) = findings(agent, "restart")

    assert (state, f"cannot listen on {listen}" in text) == ("problem", True)


@pytest.mark.parametrize("flags", [[], ["--check-config"]], ids=["start", "check"])
def test_an_old_sqlite_is_named_and_the_state_stays_untouched(directory, flags):
    with start_agent(directory) as agent:
        agent.stop()
    stored = {it: it.read_bytes() for it in agent.state.iterdir()}

    program = "tests.agent.programs.old_sqlite"
    with start_agent(directory, program=program, arguments=flags, ready=False) as old:
        old.logged("needs SQLite 3.25 or newer, but this Python has 3.24.0")
        assert old.wait() == 2

    assert {it: it.read_bytes() for it in agent.state.iterdir()} == stored
