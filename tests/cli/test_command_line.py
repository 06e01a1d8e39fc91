"""The command line itself: options, help, errors and exit codes, with no agent anywhere."""

import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from importlib.util import find_spec
from pathlib import Path

import click
import pytest
import zmq

from discoagent.api import socket_path
from discoagent.cli import main
from discoagent.cli.app import COMMANDS
from discoagent.cli.command import EXITS
from tests.cli.ctl import ARGV, Ask, command, ctl, environment

pytestmark = pytest.mark.thorough

PROMISED = {
    *("broadcast", "check", "datacenters", "listen", "lookups", "traffic", "turn"),
    *("list", "services", "get", "resolve", "register", "run", "update", "deregister", "ttl"),
    *("renew", "maint", "drain", "presence", "track", "retrack", "untrack", "watch", "wait"),
    *("members", "join", "leave", "forget", "status", "ping", "converged", "why", "history", "at"),
    *("monitor", "log-level", "metrics", "reload", "doctor", "bundle", "keygen", "keys", "render"),
    "proxy",
    *(
        "dashboard",
        "sd",
        "dev",
        "sim",
        "manual",
        "completion",
        "version",
        "init",
        "install-units",
        "schema",
        "uninstall-units",
    ),
}
NOT_YET = {
    "run": ("--ttl", "--pid", "--static"),
}


@pytest.fixture
def mute(tmp_path: Path) -> Iterator[str]:
    """Return a path where a socket accepts requests but never answers."""
    with zmq.Context() as context, context.socket(zmq.ROUTER) as router:
        router.bind(f"ipc://{tmp_path}/mute.sock")
        yield str(tmp_path / "mute.sock")


def test_the_commands_are_those_of_the_contract() -> None:
    """The commands are those of the contract, as far as they exist."""
    assert set(COMMANDS) <= PROMISED


@pytest.mark.parametrize("name", sorted(COMMANDS))
def test_every_command_has_help_with_an_example(name: str, ask: Ask) -> None:
    """The help of each command begins with an example, and has only the command's own options."""
    answer = ask(name, "--help")
    found = command(name)

    assert answer.code == 0
    usage, _, what, _, first, *_ = answer.out.splitlines()
    assert usage.startswith(f"Usage: discoctl {name}")
    assert what.endswith(".")
    assert first.strip() == found.example.splitlines()[0]
    assert f"discoctl {name}" in found.example
    assert answer.out.endswith("Options of all commands: see discoctl --help\n")
    assert "--socket" not in answer.out


def test_each_command_names_its_formats(ask: Ask, no_agent: str) -> None:
    """The help, the completion and the error agree."""
    formats = ask("members", "--help").out.splitlines()[-2]
    refused = ask("members", "-o", "env", "--socket", no_agent)

    (option,) = (it for it in command("members").params if it.name == "format")
    completed = [it.value for it in option.shell_complete(click.Context(main), "")]

    assert formats == f"Formats for -o: {', '.join(completed)}"
    assert completed == ["table", "wide", "json", "jsonl", "name"]
    assert (refused.code, refused.err) == (
        *(2, "discoctl: -o: must be table, wide, json, jsonl or name, not 'env'\n"),
    )


def test_the_help_names_every_command(ask: Ask) -> None:
    """Each command has one line, grouped by purpose; the exit codes follow."""
    answer = ask("--help")

    assert answer.code == 0
    assert all(f"  {name} " in answer.out for name in COMMANDS)
    assert not any(line.endswith("...") for line in answer.out.splitlines()[1:])
    assert all(len(command(name).get_short_help_str(100)) <= 60 for name in COMMANDS)
    assert all(f"  {code} " in answer.out for code in EXITS)


@pytest.mark.parametrize("name", sorted(NOT_YET))
def test_an_unknown_option(name: str, ask: Ask) -> None:
    """An option that does not exist is exit code 2, and not in the help."""
    shown = ask(name, "--help").out
    for option in NOT_YET[name]:
        assert f"{option} " not in shown
        assert ask(name, "x", option, "y").code == 2


def test_a_wrong_filter_is_pointed_at(no_agent: str, ask: Ask) -> None:
    """The filter is printed with a caret below the mistake, before any agent is asked."""
    wrong = ask("list", "-f", "\"木\" in tags and\tzone == 'a'", "--socket", no_agent)
    late = ask("list", "-f", f"{'port > 1 and ' * 20}port = 1")
    as_json = ask("watch", "-f", "port =", "-o", "json", "--socket", no_agent)
    meant = 'meta.zone, or the text "zone"'

    assert (wrong.code, wrong.out) == (2, "")
    assert wrong.err.splitlines() == [
        f"discoctl: filter: column 17: no such field: zone; did you mean {meant}?",
        "  \"木\" in tags and zone == 'a'",
        "                   ^",
    ]
    _, shown, caret = late.err.splitlines()
    assert shown[caret.index("^")] == "="
    assert len(shown) < 80
    assert (as_json.code, as_json.error["field"]) == (2, "filter")
    assert ask("list", "-f", "port =", "-q") == (2, "", "")


def test_errors_as_json(ask: Ask, no_agent: str) -> None:
    """A JSON error has a code, a kind, a message, and the field if there is one."""
    wrong = ask("register", "web", "--static", "--port", "0", "-o", "json")
    unknown = ask("-ojsonl", "list", "--bogus")
    away = ask("list", "-o", "json", "--socket", no_agent)

    assert (wrong.code, wrong.error["code"], wrong.error["field"]) == (2, 2, "port")
    assert (unknown.error["kind"], unknown.error["field"]) == ("usage", "bogus")
    assert (away.code, away.out) == (3, "")
    assert (away.error["code"], away.error["kind"], away.error["field"]) == (3, "unavailable", None)


@pytest.mark.parametrize(
    "args",
    [
        ["list"],
        ["list", "web"],
        ["services"],
        ["resolve", "web"],
        ["resolve", "web", "--wait", "5s"],
        ["get", "web-1"],
        ["register", "web", "--static"],
        ["update", "web-1", "--port", "1"],
        ["deregister", "web-1"],
        ["renew", "web-1"],
        ["watch"],
        ["wait", "web"],
        ["broadcast", "cache", "flush"],
        ["listen", "cache"],
        ["listen", "cache", "--", "true"],
        ["members"],
        ["join", "127.0.0.1:1"],
        ["leave"],
        ["status"],
        ["status", "--wait-ready"],
        ["ping"],
        ["converged"],
        ["converged", "--wait", "1s"],
        ["register", "web", "--static", "--wait-seen", "all"],
        ["run", "web", "--require", "--", "false"],
    ],
    ids=" ".join,
)
def test_without_an_agent(args: list[str], no_agent: str, ask: Ask) -> None:
    """The error is one line that names the path, the exit code 3, and nothing is started."""
    answer = ask(args[0], "--socket", no_agent, *args[1:])

    assert (answer.code, answer.out) == (3, "")
    assert no_agent in answer.err
    assert len(answer.err.splitlines()) == 1


def test_the_error_names_every_path_tried(tmp_path, ask, monkeypatch):
    monkeypatch.setattr(socket_path, "SYSTEM_DIRECTORY", f"{tmp_path}/system")
    monkeypatch.setattr(socket_path, "private_directory", lambda: f"{tmp_path}/private")
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path))
    monkeypatch.delenv("DISCO_SOCKET")

    answer = ask("ping")

    assert answer.code == 3
    for directory in ("system", "discoagent", "private"):
        assert f"{tmp_path}/{directory}/agent.sock" in answer.err


def test_an_agent_that_does_not_answer(
    mute: str, ask: Ask, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The exit code is 124 after the time of the option or the variable; the option wins."""
    asked = time.monotonic()
    assert ask("ping", "--socket", mute, "--timeout", "100ms").code == 124
    monkeypatch.setenv("DISCO_TIMEOUT", "150ms")
    assert ask("list", "--socket", mute).code == 124
    monkeypatch.setenv("DISCO_TIMEOUT", "1h")
    assert ask("status", "--socket", mute, "--timeout", "100ms").code == 124
    assert time.monotonic() - asked > 0.3


def test_an_option_after_the_command_wins(
    mute: str, no_agent: str, ask: Ask, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The last option wins, and each option wins over the environment."""
    monkeypatch.setenv("DISCO_SOCKET", mute)
    monkeypatch.setenv("DISCO_TIMEOUT", "100ms")

    assert ask("ping").code == 124
    assert ask("--socket", no_agent, "ping").code == 3
    assert ask("--socket", mute, "ping", "--socket", no_agent).code == 3
    assert ask("--socket", no_agent, "ping", "--socket", mute).code == 124


def test_quiet_prints_nothing(no_agent: str, ask: Ask) -> None:
    """-q prints nothing, before or after the command, even on a wrong command line."""
    for args in (["-q", "list"], ["list", "-q"], ["list", "--quiet", "--bogus"]):
        answer = ask(*args, "--socket", no_agent)

        assert answer.code in (2, 3)
        assert (answer.out, answer.err) == ("", "")


def test_the_environment_s_format_applies_where_it_exists(
    no_agent: str, ask: Ask, monkeypatch: pytest.MonkeyPatch
) -> None:
    """`DISCO_OUTPUT=env` is no error for `members`; an unknown format is one."""
    monkeypatch.setenv("DISCO_OUTPUT", "env")
    assert ask("members", "--socket", no_agent).code == 3
    monkeypatch.setenv("DISCO_OUTPUT", "yaml")
    assert ask("members", "--socket", no_agent).code == 2


def test_version_needs_no_agent(no_agent: str, ask: Ask) -> None:
    """The exit code is 0, and `agent` is null."""
    found = ask("version", "-o", "json", "--socket", no_agent)

    assert found.code == 0
    assert found.json["agent"] is None
    assert set(found.json) == {
        "version",
        "wire",
        "api",
        "python",
        "zmq",
        "pyzmq",
        "openssl",
        "agent",
    }
    assert ssl.OPENSSL_VERSION in ask("version", "--socket", no_agent).out
    assert ask("--version").out.startswith("discoctl ")


def test_nothing_asked_is_help_and_2(ask: Ask) -> None:
    """The help goes to stderr, because it is no data."""
    answer = ask()

    assert (answer.code, answer.out) == (2, "")
    assert "Usage: discoctl" in answer.err


def test_a_reader_that_went_away_is_no_error() -> None:
    """The command ends with 141, and prints no error."""
    with subprocess.Popen(
        [*ARGV, "version"], stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=environment()
    ) as process:
        assert process.stdout is not None
        process.stdout.close()
        _, err = process.communicate(timeout=30)

    assert (process.returncode, err) == (141, b"")


def test_a_full_disk_is_an_error() -> None:
    """Output that cannot be written is an error."""
    with Path("/dev/full").open("w") as full:
        ran = subprocess.run(
            [*ARGV, "version"], stdout=full, stderr=subprocess.PIPE, env=environment(), check=False
        )

    assert ran.returncode == 7
    assert ran.stderr.startswith(b"discoctl: cannot read or write: ")
    assert len(ran.stderr.splitlines()) == 1


def test_a_query_loads_no_more_than_it_needs() -> None:
    """`discoctl list` loads no other command, so that it starts quickly."""
    script = (
        "import sys\n"
        "from discoagent.cli import main\n"
        "main.main(['list', '--socket', '/nowhere/a.sock', '-q'], standalone_mode=False)\n"
        "import discoagent.cli.command\n"
        "print(*sys.modules)"
    )
    ran = subprocess.run(
        [sys.executable, "-c", script],
        capture_output=True,
        text=True,
        check=True,
        env=environment(),
    )
    loaded = set(ran.stdout.split())

    unwanted = {
        *("asyncio", "ctypes", "subprocess", "logging.handlers", "discoagent.wire", "tempfile"),
        *("discoagent.model.filters", "discoagent.client.choice", "click.shell_completion"),
        *(
            "discoagent.cli.child",
            "discoagent.client.watching.listening",
            "discoagent.model.message",
        ),
    }
    assert all(map(find_spec, unwanted)), "a module has moved"
    assert not loaded & unwanted
    assert {it for it in loaded if ".cli.commands." in it} == {"discoagent.cli.commands.find"}


def test_the_help_loads_nothing_for_messages() -> None:
    """It needs the module of each command, but not what they use."""
    loaded = ctl("--help", env={"PYTHONPROFILEIMPORTTIME": "1"}).err

    assert "discoagent.cli.views" in loaded
    of_cli = ("cli.commands.broadcast.handler", "cli.commands.broadcast.payload")
    for name in (*of_cli, "client.watching.listening", "model.message"):
        assert find_spec(f"discoagent.{name}"), "it has moved"
        assert f"discoagent.{name}" not in loaded


@pytest.mark.parametrize("closed", ["<&-", ">&-", "2>&-", "<&- >&- 2>&-"])
def test_without_standard_streams(closed: str) -> None:
    """The exit codes are as usual."""
    script = f'exec "$@" {closed}'
    command = ["sh", "-c", script, "sh", *ARGV]
    codes = [
        subprocess.run(
            [*command, *words], env=environment(), capture_output=True, check=False
        ).returncode
        for words in (["version"], ["--socket", "/nonexistent", "list"])
    ]

    assert codes == [0, 3]
