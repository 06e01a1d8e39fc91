"""`reload` of a real agent."""

from pathlib import Path

from tests.agent.harness import scratch_directory, start_agent
from tests.cli.ctl import Ask


def test_reload(tmp_path: Path, ask: Ask, monkeypatch) -> None:
    """The output lists changes, also with --dry-run, and errors with file, line and field."""
    (tmp_path / "services.d").mkdir()
    config, file = tmp_path / "a.toml", tmp_path / "services.d" / "web.toml"
    config.touch()
    file.write_text("[[service]]\nname = 'web'\nport = 80\n")
    with (
        scratch_directory() as directory,
        start_agent(directory, arguments=("--config", str(config))) as agent,
    ):
        at = ("--socket", agent.socket)
        assert ask("reload", *at) == (0, "nothing has changed\n", "")
        config.write_text("[http]\nwrite = 'mistyped'\n")
        with monkeypatch.context() as terminal:
            terminal.setattr("sys.stdout.isatty", lambda: True)
            code, out, err = ask("reload", *at)
            assert (code, out) == (0, "nothing has changed\n")
            assert "systemctl restart discoagent-http" in err
            assert ask("reload", "-q", *at).err == ask("reload", "-o", "json", *at).err == ""
            config.write_text("labels = { zone = 'b' }\n")
            assert ask("reload", *at) == (0, "~ labels\n", "")
        config.write_text("labels = { zone = 'a' }\n")
        file.write_text("[[service]]\nname = 'web'\nport = 81\n")
        changes = f"~ labels\n+ web/web-81 ({file})\n- web/web-80 ({file})\n"
        assert ask("reload", "--dry-run", *at) == (0, changes, "")
        assert ask("list", "-o", "name", *at).out == "web/web-80@a\n"
        assert ask("reload", *at) == (0, changes, "")
        assert ask("list", "-o", "name", *at).out == "web/web-81@a\n"
        file.write_text("[[service]]\nname = 'web'\nport = 'x'\n")
        wrong = ask("reload", *at)
        assert (wrong.code, wrong.out) == (5, "")
        assert wrong.err.startswith(f"discoctl: {file}:3: port: ")
        found = ask("reload", "-o", "json", *at).json
        assert [it["field"] for it in found["problems"]] == ["port"]
