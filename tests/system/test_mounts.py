"""DISCO_TRUST_MOUNTS, with real agents and the modes that engines give to volumes."""

import os
import subprocess
import sys

import pytest

from discoagent.model.cluster_key import ClusterKey
from tests.agent.harness import DAEMON, NO_DOORS, PATIENT, Raw, scratch_directory
from tests.ports import free_port
from tests.processes import Running, agent, clean_environment
from tests.waiting import DEADLINE

pytestmark = [pytest.mark.thorough, pytest.mark.root("CAP_DAC_READ_SEARCH")]

TRUST = {"DISCO_TRUST_MOUNTS": "1"}
MODES = {"run": 0o777, "state": 0o777, "key": 0o444, "agent.d": 0o777, "services.d": 0o777}


def user(capabilities=""):
    """Return what runs a command as the image's user, who can read this project wherever it is."""
    kept = f"+dac_read_search{capabilities}"
    ids = ["--reuid=7800", "--regid=7800", "--clear-groups"]
    return ["setpriv", *ids, f"--inh-caps={kept}", f"--ambient-caps={kept}"]


@pytest.fixture
def files():
    """A directory with all that an agent needs, with safe modes and owners."""
    with scratch_directory() as directory:
        for name in MODES.keys() - {"key"}:
            (directory / name).mkdir(0o755)
        (directory / "key").write_text(ClusterKey.new().to_text())
        (directory / "key").chmod(0o400)
        (directory / "agent.toml").write_text(
            f'bind = "127.0.0.1:0"\nkey_file = "{directory}/key"\nsocket_group = "none-such"\n'
            f'socket = "{directory}/run/socket"\nstate_dir = "{directory}/state"\n'
            + "".join(f'{key} = "{value}"\n' for key, value in NO_DOORS.items())
        )
        (directory / "agent.d" / "node.toml").write_text('node = "mounted"')
        (directory / "services.d" / "db.toml").write_text('[[service]]\nname = "db"\nport = 5432')
        for name in MODES:
            os.chown(directory / name, 7800, 7800)
        yield directory


def command(files, *flags):
    return agent("--config", f"{files}/agent.toml", *flags)


def refusal(argv, environ):
    """Return the errors of a command that has to fail."""
    done = subprocess.run(
        argv,
        env=clean_environment() | environ,
        capture_output=True,
        text=True,
        timeout=DEADLINE,
        check=False,
    )
    assert done.returncode in (2, 4), done.stderr
    return done.stderr


@pytest.mark.quick
def test_modes_and_owners_cause_no_refusal_and_no_warning(files):
    (files / "token").write_text("t" * 32)
    for name, mode in (MODES | {"token": 0o444}).items():
        (files / name).chmod(mode)
        os.chown(files / name, 1234, 1234)
    door = ("--http", f"127.0.0.1:{free_port()}", "--set", f"http.token_file={files}/token")
    checked = [*user(), *command(files, *door, "--check-config")]

    with Running(checked, TRUST) as check:
        assert (check.code(), check.lines) == (0, ["the configuration is valid"])
    patient = [PATIENT if it == DAEMON else it for it in command(files)]
    with Running([*user(), *patient], TRUST) as running:
        running.line("^ready ")
        with Raw(f"{files}/run/socket") as asker:
            assert [(it.node, it.service) for it in asker.list()] == [("mounted", "db")]
            found = asker.ask("examine")["diagnoses"]
    assert [it for it in found if it[1] != "ok" and str(files) in it[2]] == []
    assert [it for it in running.lines if "warn" in it.lower()] == []


@pytest.mark.parametrize("fault", ["mode", "owner"])
@pytest.mark.parametrize("names", [("run", "state", "key", "services.d"), ("agent.d",)])
def test_without_the_variable_each_refusal_stays(files, names, fault):
    for name in names:
        (files / name).chmod(MODES[name])
        os.chown(files / name, 1234 if fault == "owner" else 7800, 7800)

    errors = refusal([*user(), *command(files, "--check-config")], {})

    for name in names:
        assert f"{files}/{name} {'belongs to uid 1234' if fault == 'owner' else 'may be'}" in errors


@pytest.mark.parametrize(
    ("prefix", "value", "name", "flags", "cause"),
    [
        ([], "1", "agent.d", [], "runs as root"),
        (user(",+setuid"), "1", "state", [], "has CAP_SETUID"),
        (user(",+setuid"), "1", "key", ["--check-config"], "has CAP_SETUID"),
        (user(), "yes", "run", [], "must be 1 or 0, not 'yes'"),
    ],
)
def test_an_agent_that_ignores_the_variable_says_why(*, files, prefix, value, name, flags, cause):
    (files / name).chmod(MODES[name])

    errors = refusal([*prefix, *command(files, *flags)], {"DISCO_TRUST_MOUNTS": value})

    assert f"{files}/{name} " in errors
    assert "DISCO_TRUST_MOUNTS is ignored" in errors
    assert cause in errors


def test_the_advice_for_an_unreadable_key_fits_compose_and_kubernetes(files):
    os.chown(files / "key", 0, 0)
    # The user changes after the imports, because this project may be in a private directory.
    script = (
        "import os, sys; from discoagent.system import file_rights\n"
        "os.setgid(7800); os.setuid(7800); print(file_rights.secret_remedy(sys.argv[1]))"
    )

    with Running([sys.executable, "-c", script, f"{files}/key"], TRUST) as advice:
        advice.line("0644 within a private directory.*defaultMode: 0440.*fsGroup: 7800")
