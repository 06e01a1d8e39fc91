"""`listen -- CMD`: what CMD gets, its failures, and its end."""

import json
import os
import signal
import sys
import time
from types import SimpleNamespace

import pytest

from discoagent.cli import output
from discoagent.cli.commands.broadcast import handler
from tests.cli import ctl
from tests.cli.ctl import ANSWER_SECONDS, ended, line, remark, started
from tests.waiting import wait_until

NOTING = """
import json, os, sys
names = [b"DISCO_" + it for it in (b"TOPIC", b"EVENT", b"SENDER_NODE", b"SENDER_UID")]
print(json.dumps([sys.argv[1:], [os.environb[it].decode() for it in names], input()]))
"""


def test_a_message_comes_by_stdin_and_environment(disco, monkeypatch, tmp_path):
    """No shell reads it, and it is UTF-8 even where the locale is ASCII."""
    for name, value in {"LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}.items():
        monkeypatch.setenv(name, value)
    # In that locale, a non-ASCII path breaks C extensions.
    if not str(tmp_path).isascii():
        pytest.skip("needs a temporary directory with an ASCII path")
    links = [tmp_path / str(number) for number in range(len(sys.path))]
    for link, directory in zip(links, sys.path, strict=True):
        link.symlink_to(os.path.abspath(directory))
    monkeypatch.setenv("PYTHONPATH", os.pathsep.join(map(str, links)))
    argv = (sys.executable, "-S", "-P", *ctl.ARGV[1:])
    topic, event, payload = "$(exit 1); *", "`exit` '木\" $HOME", {"text": "a\nb\0\x9b"}
    command = (sys.executable, "-S", "-c", NOTING, "$DISCO_EVENT", "{}")
    with started("listen", topic, "--count", "1", "--", *command, argv=argv) as listen:
        assert "listening on" in remark(listen)
        disco.broadcast(topic, event, payload)

        assert json.loads(line(listen)) == [
            ["$DISCO_EVENT", "{}"],
            [topic, event, "a", str(os.geteuid())],
            r'{"text": "a\nb\u0000\u009b"}',
        ]
        assert listen.wait(ANSWER_SECONDS) == 0


def test_one_at_a_time_and_on_after_failures(disco, tmp_path):
    """CMD never reads its stdin, which with its escapes is larger than a pipe holds."""
    script = tmp_path / "handle"
    with started("listen", "jobs", "--count", "5", "--", str(script)) as listen:
        remark(listen)
        disco.broadcast("jobs", "early\u202e")
        assert remark(listen) == rf"discoctl: {script}: command not found, for early\u202e on jobs"
        script.write_text(
            '#!/bin/sh\necho "begin $DISCO_EVENT"\n'
            "case $DISCO_EVENT in fail) exit 3;; die) kill -9 $$;; slow) sleep 0.1;; esac\n"
            'echo "end $DISCO_EVENT"\n'
        )
        script.chmod(0o755)
        for event in ("slow", "fail", "die", "last"):
            disco.broadcast("jobs", event, {"text": "\x7f" * 16_000})

        assert listen.wait(ANSWER_SECONDS) == 0
        assert listen.stdout.read().splitlines() == [
            *("begin slow", "end slow", "begin fail", "begin die", "begin last", "end last"),
        ]
        assert listen.stderr.read().splitlines() == [
            f"discoctl: {script} failed: exit:3, for fail on jobs",
            f"discoctl: {script} failed: exit:SIGKILL, for die on jobs",
        ]


# A script that waits for a program. The program prints both pids.
WAITING = ("sh", "-c", "sh -c 'echo $PPID $$; exec sleep 100'; echo continued")


@pytest.fixture
def without_nohup():
    before = signal.signal(signal.SIGHUP, signal.SIG_DFL)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.usefixtures("without_nohup")
@pytest.mark.parametrize(
    ("number", "code"),
    [(signal.SIGTERM, -signal.SIGTERM), (signal.SIGHUP, -signal.SIGHUP), (signal.SIGINT, 130)],
)
def test_a_signal_leaves_no_process(disco, number, code):
    with started("listen", "jobs", "--", *WAITING) as listen:
        remark(listen)
        disco.broadcast("jobs", "first")
        disco.broadcast("jobs", "second")
        script, program = map(int, line(listen).split())
        listen.send_signal(number)

        assert listen.wait(ANSWER_SECONDS) == code
        assert ended(script)
        assert ended(program)
        assert listen.stdout.read() == listen.stderr.read() == ""


def test_a_program_that_outlives_its_script(disco):
    """The script ends at SIGTERM, its program only at the SIGKILL for a second signal."""
    program = "trap 'echo ignored' TERM; echo $PPID $$; while :; do sleep 0.05; done"
    script = 'sh -c "$0"; echo continued'
    with started("listen", "jobs", "--", "sh", "-c", script, program) as listen:
        remark(listen)
        disco.broadcast("jobs", "first")
        script_pid, pid = map(int, line(listen).split())
        listen.terminate()
        assert line(listen) == "ignored"
        wait_until(lambda: not os.path.exists(f"/proc/{script_pid}"))  # `listen` has reaped it
        listen.terminate()

        assert listen.wait(ANSWER_SECONDS) == -signal.SIGTERM
        assert ended(pid)


def test_the_timeout_stops_the_command(disco, ask, monkeypatch, tmp_path):
    """The clock jumps beyond the timeout once CMD ignores SIGTERM, so it needs SIGKILL."""
    ready, start, clock, pids = tmp_path / "ready", handler.Child, time.monotonic, []

    def late(*args, **options):
        child = start(*args, **options)
        pids.append(child.pid)
        wait_until(ready.exists)
        monkeypatch.setattr(handler, "time", SimpleNamespace(monotonic=lambda: clock() + 3_600))
        return child

    monkeypatch.setattr(handler, "Child", late)
    monkeypatch.setattr(handler, "PATIENCE_SECONDS", 0.01)
    monkeypatch.setattr(output.Printer, "info", lambda *_: disco.broadcast("jobs", "first"))
    script = 'trap "" TERM; : > "$0"; exec sleep 100'

    answer = ask("listen", "jobs", "--timeout", "1h", "--", "sh", "-c", script, ready)

    assert answer == (124, "", "discoctl: ended by --timeout after 3600 s\n")
    assert [ended(pid) for pid in pids] == [True]
