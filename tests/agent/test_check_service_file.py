"""`discoagent --check-config FILE`, as the `validate` of a configuration management runs it."""

from pathlib import Path

import pytest
from click.testing import CliRunner

from discoagent.agent.check_service_file import check_service_file
from discoagent.agent.command import main

TOML = '# web\n[[service]]\nname = "web"\nport = 80\ncheck = [{ tcp = true }]\n'
VALID = [
    (".toml", TOML),
    (".toml", "\ufeff" + TOML.replace("\n", "\r\n")),
    (".toml", 'service = [{ name = "web", port = 80 }]\n'),
    (".toml", '[[check]]\nid = "disk"\nttl = "1m"\n'),
    (".toml", "# nothing yet\n"),
    (".json", '\n{"service": {"name": "web", "port": 80}}'),
    (".hcl", '# web\nservice {\n  name = "web"\n  port = 80\n}\n'),
    (".hcl", 'services = [\n  { name = "web"\n    port = 80 }\n]\n'),
    (".hcl", '// disk\ncheck = {\n  name = "disk"\n  ttl = "1m"\n}\n'),
]
INVALID = [
    (".toml", TOML.replace("port", "prot"), ":4: prot"),
    (".toml", TOML.replace("[[service]]", ""), "name: there is no such key"),
    (".toml", TOML.replace("[[service]]", "[service]"), "[[service]]"),
    (".toml", TOML + TOML, "is already in"),
    (".toml", TOML + 'user = "no-such-user"\n', "no-such-user"),
    (".toml", 'bind = "127.0.0.1:7800"\n', "only [[service]]"),
    (".json", '{"service": {"name": "web", "port": 80,}}', "JSON"),
    (".hcl", 'service {\n  name = "web"\n  port = 99999\n}\n', "port"),
]


@pytest.fixture(params=[True, False], ids=["suffix", "no-suffix"])
def checked(request, tmp_path):
    def check(suffix, text):
        path = tmp_path / f"source{suffix * request.param}"
        path.write_bytes(text.encode())
        path.chmod(0o666)  # only the installed file needs protection
        return path, check_service_file(path, None if request.param else Path(f"web{suffix}"))

    return check


@pytest.mark.parametrize(("suffix", "text"), VALID)
def test_a_valid_file(checked, suffix, text):
    _, verdict = checked(suffix, text)

    assert (verdict.errors, verdict.warnings) == ({}, [])


@pytest.mark.parametrize(("suffix", "text", "cause"), INVALID)
def test_an_error_names_the_file_and_the_cause(checked, suffix, text, cause):
    path, verdict = checked(suffix, text)

    (error,) = verdict.errors
    assert (verdict.code, error.startswith(f"{path}:")) == (2, True)
    assert cause in error


@pytest.mark.parametrize(
    ("suffix", "text"),
    [
        (".toml", 'service {\n  name = "web"\n  port = 80\n}\n'),
        (".toml", '{"service": {"name": "web", "port": 80}}'),
        (".toml", 'service = { name = "web", port = 8080 }\n'),
        (".json", TOML),
        (".hcl", TOML),
        (".conf", TOML),
    ],
)
def test_the_installed_name_decides_the_format(checked, suffix, text):
    _, verdict = checked(suffix, text)

    assert verdict.code == 2


def test_the_service_of_a_check_may_be_in_another_file(checked):
    text = '{"check": {"name": "c", "ttl": "1m", "service_id": "web"}}'
    _, verdict = checked(".json", text)

    assert (verdict.code, len(verdict.warnings)) == (0, 1)


@pytest.mark.parametrize("name", ["missing", ""])
def test_what_is_no_file(tmp_path, name):
    assert check_service_file(tmp_path / name, Path("web.toml")).code == 2


def test_the_command_line(tmp_path):
    path = tmp_path / "source"
    path.write_text(TOML)

    def code(*words):
        return CliRunner().invoke(main, [*words, str(path)]).exit_code

    check = ("--check-config", "--as", "/etc/discoagent/services.d/web.toml")
    assert code(*check) == 0
    assert code() == code("--check-config") == code(*check, "--config", str(path)) == 2
    assert "--as needs" in CliRunner().invoke(main, check).output
    path.write_text(TOML.replace("port", "prot"))
    assert code(*check) == 2
