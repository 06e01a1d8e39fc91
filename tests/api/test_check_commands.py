"""bash's `&>FILE` in the command of a check."""

import subprocess

import pytest

from discoagent.api.check_commands import words

NOISY = "sh -c 'echo out; echo err >&2; exit 1'"


@pytest.mark.parametrize(
    "line",
    [
        "echo ready &>/dev/null",
        f"{NOISY} &> log",
        f"{NOISY} &>> log",
        "false &>/dev/null || exit 2",
        f"{NOISY} &>log || exit 2",
        f"{NOISY}&> log || exit 2",
        f"{NOISY} &>\tlog || exit 2",
        f"echo first > log ; {NOISY} &>>log || exit 2",
        f"{NOISY} &>'a log' || exit 2",
        f'name=log ; {NOISY} &>"$name".txt || exit 2',
        f"{NOISY} &>$(echo a log | tr -d ' ') || exit 2",
        f"{NOISY} &>`echo log` || exit 2",
        f"{NOISY} &>${{name:-log}} || exit 2",
        f"({NOISY} &>log) || exit 2",
        f"{NOISY} &>log | cat",
        "true &&>log echo a ; exit 2",
        "echo 'a &>b' \"c &>d\" e\\&>log ; exit 2",
    ],
)
def test_a_line_for_the_shell_means_what_it_does_in_bash(tmp_path, line):
    def outcome(name, command):
        (directory := tmp_path / name).mkdir()
        done = subprocess.run(command, cwd=directory, capture_output=True, check=False)
        files = {it.name: it.read_text() for it in directory.iterdir()}
        return done.returncode, done.stdout, done.stderr, files

    assert outcome("ours", words(line)) == outcome("bash", ["bash", "-c", line])


@pytest.mark.parametrize("word", ["'&>/dev/null'", "\\&>/dev/null", "&>5", "a&>/b"])
def test_what_is_no_redirection_stays_an_argument(word):
    assert words(f"grep {word} file")[::2] == ["grep", "file"]
