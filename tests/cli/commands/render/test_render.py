"""`render`: a file that follows the services, and stays whole whatever fails."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from discoagent.cli.commands.render.grace import GracePeriods
from discoagent.cli.commands.render.rendering import APART_SECONDS, RenderSchedule, RetrySchedule
from discoagent.client import Disco
from discoagent.system.proc import stat_of
from tests.cli.agents import Agent
from tests.cli.ctl import ANSWER_SECONDS, ARGV, Ask, ended, environment, remark, started
from tests.cli.stubs import STATUS
from tests.client.stub import Reply, Stub, friendly
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

WEB = "{% for it in service('web') %}\n{{ it | hostport }}\n{% endfor %}\n"
NO_WEB = "discoctl: the template finds no instances of web"
KEEPS = "keeps the last known instances for now: no instances of"
FORMER = "10.9.9.9:9\n"


@pytest.fixture
def out(tmp_path: Path) -> Path:
    """Return the path of a file that does not exist yet; the template beside it lists `web`."""
    path = tmp_path / "out.conf"
    template(path).write_text(WEB)
    return path


def template(out: Path) -> Path:
    """Return the path of the template."""
    return out.with_name("web.j2")


@pytest.mark.quick
def test_a_template_has_all_that_is_known(disco: Disco, ask: Ask, out: Path) -> None:
    """Instances come by node and id, and their values can be quoted."""
    template(out).write_text(
        "{% for it in service('web', tag='v2', node='a') %}\n"
        "{{ it.id }} {{ it | hostport }} {{ it.meta.note | quote }}\n"
        "{% endfor %}\n"
        "{{ service('web') | length }} of {{ service('web', all=True) | length }}\n"
        "{% for it in services() %}\n"
        "{{ it.service }} {{ it.usable }}/{{ it.total }}\n"
        "{% endfor %}\n"
        "{{ node }}: {{ members() | map(attribute='node') | join(' ') }}\n"
    )
    note = {"note": "it's\n$HOME"}  # a line break could begin another statement
    disco.register("web", port=81, id="2", tags=["v2"], meta=note, address="fd00::1", ttl="1h")
    disco.register("web", port=80, id="1", tags=["v2"], meta=note, address="10.0.0.1", ttl="1h")
    disco.register("web", port=82, id="3", address="10.0.0.1", ttl="1h")
    disco.maint("web/3", on=True)

    ran = ask("render", template(out), out, "--once")
    assert (ran.code, ran.out) == (0, "")
    assert out.read_text().splitlines() == [
        "1 10.0.0.1:80 'it'\"'\"'s $HOME'",
        "2 [fd00::1]:81 'it'\"'\"'s $HOME'",
        "2 of 3",
        "web 2/3",
        "a: a b",
    ]


def test_several_tags_select_the_instances_that_have_all(disco: Disco, ask: Ask, out: Path) -> None:
    tags = ("['v2', 'qa']", "('qa', 'v2')", "['V2', 'QA'] | map('lower')", "[]", "'v2'", "2")
    ids = "{{{{ service('web', tag={}) | join(',', 'id') }}}};"
    template(out).write_text("".join(map(ids.format, tags)))
    disco.register("web", port=80, id="1", tags=["v2"], ttl="1h")
    disco.register("web", port=81, id="2", tags=["qa", "eu", "v2"], ttl="1h")
    disco.register("web", port=82, id="3", tags=["qa"], ttl="1h")

    assert ask("render", template(out), out, "--once").code == 0
    assert out.read_text() == "2;2;2;1,2,3;1,2;;"


@pytest.mark.quick
def test_the_same_text_is_no_change(disco: Disco, ask: Ask, out: Path) -> None:
    """Neither the file nor a program that reads it is touched; else permissions stay."""
    web = disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    assert ask("render", template(out), out, "--once", "--mode", "0600").code == 0
    first = out.stat()
    assert first.st_mode & 0o777 == 0o600

    again = ask("render", template(out), out, "--once", "--exec", "exit 9")
    assert (again.code, again.err) == (0, "")
    assert (out.stat().st_ino, out.stat().st_ctime_ns) == (first.st_ino, first.st_ctime_ns)

    web.update(port=81)
    assert ask("render", template(out), out, "--once").code == 0
    assert out.read_text() == "10.0.0.1:81\n"
    assert out.stat().st_mode == first.st_mode


@pytest.mark.parametrize(
    ("text", "check", "error"),
    [
        ("\n{{ nothing }}", "true", "web.j2:2: 'nothing' is undefined"),
        ("{{ service('web')[0].weights.passing }}", "true", "the filter `weighted`"),
        ("{% if %}", "true", "web.j2:1: Expected an expression"),
        ("{{ 1 / 0 }}", "true", "web.j2:1: division by zero"),
        ("{{ service(none) }}", "true", "web.j2:1: service: the name must be a string, not None"),
        ("{{ service(nothing) }}", "true", "web.j2:1: 'nothing' is undefined"),
        (WEB, "grep -q 10.0.0.1 {} && exit 3", "failed with code 3"),
    ],
)
@pytest.mark.usefixtures("disco")
def test_a_failure_leaves_the_file(ask: Ask, out: Path, text: str, check: str, error: str) -> None:
    """The error has its place, and nothing else is left beside the file."""
    ask("register", "web", "--port", "80", "--address", "10.0.0.1", "--ttl", "1h")
    template(out).write_text(text)
    out.write_text(FORMER)
    ran = ask("render", template(out), out, "--once", "--check", check)

    assert ran.code == 1
    assert error in ran.err
    assert out.read_text() == FORMER
    assert sorted(it.name for it in out.parent.iterdir()) == ["out.conf", "web.j2"]


@pytest.mark.parametrize(
    "saved",
    [
        b"a\nb 2\n",
        b"{% if 1 %}a{% endif +%}\n{% if 1 %}b{% endif %}\n 2\n",
        b"\xef\xbb\xbfa\nb {{ 2 }}\n",
        b"a\r\n{% if 1 %}\r\nb 2\r\n{% endif %}\r\n",
    ],
)
@pytest.mark.usefixtures("disco")
def test_a_template_from_any_editor(ask: Ask, out: Path, saved: bytes) -> None:
    """Neither a byte order mark nor a carriage return reaches the file, from an include either."""
    template(out).write_bytes(saved + b"{% include 'part.j2' %}")
    out.with_name("part.j2").write_bytes(saved)

    assert ask("render", template(out), out, "--once").code == 0
    assert out.read_bytes() == b"a\nb 2\n" * 2


@pytest.mark.parametrize(
    ("saved", "code", "message"),
    [
        ("a\n".encode("utf-16"), 1, "part.j2: is not UTF-8"),
        ("a\n# café".encode("latin-1"), 1, "part.j2: is not UTF-8"),
        (b"a\n\n{{ nothing }}", 1, "part.j2:3: 'nothing' is undefined"),
        (b"a\n\n{% if %}", 1, "part.j2:3: Expected an expression"),
        (b"{% include '../x.j2' %}", 1, "part.j2:1: ../x.j2 is outside the template's directory"),
    ],
)
@pytest.mark.usefixtures("disco")
def test_a_fault_has_its_file_and_line(
    ask: Ask, out: Path, saved: bytes, code: int, message: str
) -> None:
    """They are those of the included file, if the fault is there."""
    template(out).write_text("{% include 'part.j2' %}")
    out.with_name("part.j2").write_bytes(saved)
    ran = ask("render", template(out), out, "--once")

    assert (ran.code, out.exists()) == (code, code == 0)
    assert message in ran.err


@pytest.mark.parametrize("name", ["-", "/dev/stdout"])
def test_the_text_on_stdout(disco: Disco, ask: Ask, out: Path, name: str, monkeypatch) -> None:
    """It is checked first, and no file is made."""
    monkeypatch.chdir(out.parent)
    disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    words = ("render", "web.j2", name, "--once", "--check")

    assert ask(*words, "grep -q :80 {}") == (0, "10.0.0.1:80\n", "")
    assert ask(*words, "grep -q :81 {}")[:2] == (1, "")
    assert list(out.parent.iterdir()) == [template(out)]


@pytest.mark.usefixtures("disco")
def test_the_template_is_not_overwritten(ask: Ask, out: Path) -> None:
    """Not by another name either."""
    out.symlink_to(template(out))
    for name in (template(out), out):
        ran = ask("render", template(out), name, "--once")
        assert ran.code == 2
        assert "OUT is the template" in ran.err
    assert template(out).read_text() == WEB


def test_without_the_extra(ask: Ask, out: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The error has the command that installs it."""
    monkeypatch.setitem(sys.modules, "jinja2", None)
    ran = ask("render", template(out), out)

    assert ran.code == 2
    assert ran.err.startswith("discoctl: jinja2 is missing: run ")


def test_a_full_disk(disco: Disco, out: Path) -> None:
    """The file stays whole if there is no room for the new one."""
    disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    template(out).write_text(f"{'x' * 4096}{WEB}")
    out.write_text(FORMER)
    words = [*ARGV, "render", str(template(out)), str(out), "--once"]
    ran = subprocess.run(
        ["sh", "-c", 'ulimit -f 1; exec "$@"', "sh", *words],
        env=environment(PYTHONDONTWRITEBYTECODE="1"),  # Python would leave a part of a file
        capture_output=True,
        text=True,
        check=False,
    )

    assert ran.returncode == 7
    assert "cannot be written" in ran.stderr
    assert out.read_text() == FORMER


def test_a_killed_process(disco: Disco, ask: Ask, out: Path) -> None:
    """The file stays whole if `render` is killed at its worst moment; the next one tidies up."""
    disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    out.write_text(FORMER)
    with started("render", str(template(out)), str(out), "--check", "kill -9 $PPID") as process:
        assert process.wait(ANSWER_SECONDS) == -signal.SIGKILL
    assert out.read_text() == FORMER
    assert len(list(out.parent.iterdir())) == 3

    assert ask("render", template(out), out, "--once").code == 0
    assert out.read_text() == "10.0.0.1:80\n"
    assert sorted(it.name for it in out.parent.iterdir()) == ["out.conf", "web.j2"]


@contextmanager
def rendering(out: Path, *options: str) -> Iterator[subprocess.Popen[str]]:
    """Render in a process of its own, which has written the file once."""
    with started("render", str(template(out)), str(out), *options) as process:
        said = remark(process)
        assert (remark(process) if said == NO_WEB else said) == f"discoctl: {out} is written"
        yield process


def test_a_later_loss_does_not_prolong_the_wait_of_an_older_file(own_disco, out):
    template(out).write_text(WEB + WEB.replace("web", "api"))
    out.write_text(FORMER)
    api = own_disco.register("api", port=81, address="10.0.0.2")
    with started("render", str(template(out)), str(out), "--allow-empty", "1h") as process:
        assert remark(process).endswith("stays as it is for now: no instances of web")
        api.close()
        own_disco.register("web", port=80, address="10.0.0.1")

        assert remark(process).endswith(f"{KEEPS} api")
        wait_until(lambda: out.read_text() == "10.0.0.1:80\n10.0.0.2:81\n")


def test_changes_are_followed(own_disco: Disco, agent: Agent, out: Path) -> None:
    """Each change makes a new file and runs the command; a restart of the agent changes nothing."""
    log = out.with_name("log")
    log.touch()
    own_disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    with rendering(out, "--exec", f"cat {out} >> {log}"):
        wait_until(lambda: log.read_text() == "10.0.0.1:80\n")
        written = out.stat()
        agent.stop(signal.SIGKILL)
        agent.start()
        own_disco.register("api", port=81, ttl="1h")
        own_disco.register("web", port=82, address="10.0.0.1", ttl="1h")
        wait_until(lambda: out.read_text() == "10.0.0.1:80\n10.0.0.1:82\n")
        wait_until(lambda: log.read_text() == "10.0.0.1:80\n" + out.read_text())
        assert out.stat().st_ino != written.st_ino


@pytest.mark.usefixtures("disco")
def test_a_failed_command_runs_again(out: Path) -> None:
    """It needs no change of the services for that."""
    up = out.with_name("up")
    with rendering(out, "--exec", f"test -e {up}") as process:
        assert remark(process) == f"discoctl: `test -e {up}` failed with code 1"
        up.touch()
        assert remark(process) == f"discoctl: `test -e {up}` has succeeded"


def test_a_failed_command_is_due_for_the_next_process(disco: Disco, ask: Ask, out: Path) -> None:
    up, runs = out.with_name("up"), out.with_name("runs")
    disco.register("web", port=80, ttl="1h")
    once = ("render", template(out), out, "--once")
    reload = ("--exec", f"echo run >>{runs}; test -e {up}")

    assert [ask(*once, *reload).code for _ in range(2)] == [1, 1]
    assert ask(*once).code == 0
    up.touch()
    assert [ask(*once, *reload).code for _ in range(2)] == [0, 0]
    assert runs.read_text() == "run\n" * 3
    assert {*out.parent.iterdir()} == {template(out), out, up, runs}


@pytest.mark.parametrize(("has_failed", "runs"), [(False, 1), (True, 3)])
def test_a_command_that_ends_render_is_not_repeated_for_ever(disco, ask, out, has_failed, runs):
    disco.register("web", port=80, ttl="1h")
    once = ("render", str(template(out)), str(out), "--once", "--exec")
    if has_failed:
        assert ask(*once, "false").code == 1

    for _ in range(runs):
        ran = subprocess.run([*ARGV, *once, "kill -KILL $PPID"], env=environment(), check=False)
        assert ran.returncode == -signal.SIGKILL
    assert ask(*once, "false").code == 0


def test_a_failed_command_stays_due_if_the_next_render_is_killed_in_its_first_run(disco, ask, out):
    disco.register("web", port=80, ttl="1h")
    once = ("render", str(template(out)), str(out), "--once", "--exec")
    for _ in range(3):  # a run that ends renews the allowance
        assert ask(*once, "false").code == 1
        ran = subprocess.run([*ARGV, *once, "kill -KILL $PPID"], env=environment(), check=False)
        assert ran.returncode == -signal.SIGKILL

    assert [ask(*once, it).code for it in ("false", "true", "false")] == [1, 0, 0]


def test_a_command_stays_due_if_render_is_killed_during_a_retry(disco, ask, out):
    tried, runs = out.with_name("tried"), out.with_name("runs")
    disco.register("web", port=80, ttl="1h")
    command = f"test -e {tried} && kill -KILL $PPID; touch {tried}; false"
    argv = [*ARGV, "render", str(template(out)), str(out), "--exec", command]
    ran = subprocess.run(argv, env=environment(), check=False, timeout=DEADLINE)
    assert ran.returncode == -signal.SIGKILL

    for _ in range(2):
        assert ask("render", template(out), out, "--once", "--exec", f"echo >>{runs}").code == 0
    assert runs.read_text() == "\n"


def test_the_pauses_of_a_failing_command_grow() -> None:
    """They end at a minute, and begin anew after a success."""
    retry, pauses = RetrySchedule(), []
    for _ in range(8):
        retry.failed(0)
        pauses.append(retry.due)
    assert pauses == [1, 2, 4, 8, 16, 32, 60, 60]

    retry.reset()
    assert not retry.is_due(1_000)
    retry.failed(0)
    assert retry.due == 1


@pytest.mark.usefixtures("disco")
def test_a_directory_that_comes_later(out: Path) -> None:
    """Without --once the command waits for it, as it may have to at boot."""
    late = out.parent / "late" / "out.conf"
    with started("render", str(template(out)), str(late)) as process:
        assert remark(process) == NO_WEB
        assert remark(process).endswith(f"there is no directory {late.parent}")
        late.parent.mkdir()
        assert remark(process) == f"discoctl: {late} is written"


def test_an_edited_template_is_read_again(disco: Disco, out: Path) -> None:
    """It takes effect at the next change."""
    with rendering(out):
        template(out).write_text(f"# edited\n{WEB}")
        disco.register("web", port=80, address="10.0.0.1", ttl="1h")
        wait_until(lambda: out.read_text() == "# edited\n10.0.0.1:80\n")


@pytest.mark.release_only
@pytest.mark.parametrize(
    "text",
    [
        "{% from 'common.j2' import webs %}{{ webs | map('hostport') | join }}",
        "{% import 'common.j2' as common %}{{ common.listed() }}",
    ],
    ids=["from", "as"],
)
def test_a_service_in_an_imported_template_is_followed(own_disco, out, text):
    template(out).write_text(text)
    out.with_name("common.j2").write_text(
        "{% set webs = service('web') %}"
        "{% macro listed() %}{{ webs | map('hostport') | join }}{% endmacro %}"
    )
    web = own_disco.register("web", port=80, address="10.0.0.1")
    with rendering(out, "--allow-empty", "1h") as process:
        web.update(port=81)
        wait_until(lambda: out.read_text() == "10.0.0.1:81")
        web.close()

        wait_until(lambda: remark(process) == f"discoctl: {out} {KEEPS} web")
        assert out.read_text() == "10.0.0.1:81"


def test_a_first_text_names_the_services_without_instances(
    disco: Disco, ask: Ask, out: Path
) -> None:
    disco.register("api", port=80, ttl="1h")
    template(out).write_text("{{ service('api') | length }} {{ service('web') | length }}")
    render = ("render", "--once", template(out))

    assert ask(*render, "-") == (0, "1 0", f"{NO_WEB}\n")
    assert ask(*render, out, "--check", "false").err.startswith(NO_WEB)
    assert ask(*render, out) == (0, "", f"{NO_WEB}\ndiscoctl: {out} is written\n")


def test_a_file_is_not_emptied_at_once(disco: Disco, out: Path) -> None:
    """A service that has lost all instances has some time to return."""
    web = disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    with rendering(out, "--allow-empty", "1h") as process:
        web.close()
        assert remark(process) == f"discoctl: {out} {KEEPS} web"
        assert out.read_text() == "10.0.0.1:80\n"
        disco.register("web", port=81, address="10.0.0.1", ttl="1h")
        wait_until(lambda: out.read_text() == "10.0.0.1:81\n")
    out.write_text(FORMER)
    with rendering(out, "--allow-empty", "0s"):
        disco.deregister("web-81")
        wait_until(lambda: not out.read_text())


def test_a_failing_resolver_does_not_empty_a_file_at_once(
    disco: Disco, ask: Ask, out: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Instances that are left out count as lost."""
    monkeypatch.setattr("discoagent.system.resolver.looked_up", lambda *_: {})
    disco.register("web", port=80, address="gone.test", ttl="1h")
    template(out).write_text("{{ service('web') | resolvable | length }}")
    out.write_text(FORMER)
    ran = ask("render", template(out), out, "--once", "--allow-empty", "50ms")

    assert ran.err.splitlines() == [
        "discoctl: gone.test does not resolve: its instances are left out",
        f"discoctl: {out} stays as it is for now: no instances of web",
        f"discoctl: {out} is written",
    ]
    assert out.read_text() == "0"


def test_an_address_with_a_zone_is_not_resolvable(disco, ask, out):
    addresses = ["10.0.0.1", "fd77::2", "fd77::3%eth0", "fe80::2%eth0"]
    for number, address in enumerate(addresses):
        disco.register("web", id=str(number), port=80, address=address, ttl="1h")
    template(out).write_text("{{ service('web') | resolvable | join(' ', attribute='address') }}")
    ran = ask("render", template(out), out, "--once")

    assert out.read_text() == "10.0.0.1 fd77::2"
    assert ran.err.splitlines()[:2] == [
        f"discoctl: {it} has a zone, which nginx refuses: its instances are left out"
        for it in addresses[2:]
    ]
    assert sorted(it.address for it in disco.list("web")) == addresses


EACH = "{{ service(it.service)[0].port }} {% endfor %}"


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("text", "loss"),
    [
        ("{{ service('admin') | join(attribute='port') }} {{ service('web')[0].port }}", "end"),
        ("{{ service('admin', tag='v2')[0].port }} {{ service('web')[0].port }}", "untag"),
        ("{% for it in services() %}" + EACH, "end"),
        ("{% for it in services() if it.usable %}" + EACH, "drain"),
        ("{{ services() | length }} {{ service('web')[0].port }}", "end"),
    ],
    ids=["by name", "by tag", "all services", "usable services", "only listed"],
)
def test_an_empty_service_does_not_delay_the_others(
    disco: Disco, out: Path, text: str, loss: str
) -> None:
    template(out).write_text(text)
    admin = disco.register("admin", port=2, tags=["v2"], ttl="1h")
    web = disco.register("web", port=80, ttl="1h")
    with rendering(out, "--allow-empty", "1h") as process:
        if loss == "end":
            admin.close()
        elif loss == "drain":
            disco.drain("admin")
        else:
            admin.update(tags=[])
        assert remark(process) == f"discoctl: {out} {KEEPS} admin"
        web.update(port=81)
        assert remark(process) == f"discoctl: {out} is written"
        assert out.read_text().split() == ["2", "81"]


def test_a_service_with_instances_of_another_used_tag_is_not_empty(disco: Disco, out: Path) -> None:
    template(out).write_text(
        "{{ (service('web', tag='blue') or service('web', tag='green'))[0].port }}"
    )
    blue = disco.register("web", port=80, tags=["blue"], ttl="1h")
    disco.register("web", port=81, tags=["green"], ttl="1h")
    with rendering(out, "--allow-empty", "1h") as process:
        blue.close()
        assert remark(process) == f"discoctl: {out} is written"
        assert out.read_text() == "81"


def test_the_file_waits_if_the_template_rejects_the_last_instances(disco: Disco, out: Path) -> None:
    disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    with rendering(out, "--allow-empty", "1h") as process:
        template(out).write_text(WEB.replace("'web'", "'web', tag='v2'"))
        disco.register("api", ttl="1h")
        assert remark(process) == f"discoctl: {out} stays as it is for now: no instances of web"
        assert out.read_text() == "10.0.0.1:80\n"


def test_each_service_has_its_own_grace_period() -> None:
    grace = GracePeriods(5)

    def protected(now: float, *empty: str) -> list[str]:
        grace.begin_attempt(now)
        return list(filter(grace.protects, empty))

    assert protected(0, "a") == ["a"]
    assert protected(4, "a", "b") == ["a", "b"]
    assert protected(5, "a", "b") == ["b"]
    assert protected(9, "b") == []
    assert protected(10, "a", "b") == ["a"]  # it had returned
    grace.alone = True
    assert protected(100, "a") == ["a"]
    grace.alone = False
    assert [protected(now, "a") for now in (200, 204, 205)] == [["a"], ["a"], []]


@pytest.mark.parametrize(
    ("state", "why"),
    [({"ready": False}, "not ready yet"), ({"ready": True, "isolated": True}, "isolated")],
)
@pytest.mark.usefixtures("answers_in_time")
def test_an_agent_that_may_lack_instances(
    stub_socket: str, ask: Ask, out: Path, state: dict[str, Any], why: str
) -> None:
    """Its answers do not reach the file."""

    def doubtful(operation: str, number: int, arguments: dict[str, Any]) -> Iterable[Reply]:
        if operation == "status":
            return [(number, 0, {**STATUS, **state})]
        return friendly(operation, number, arguments)

    out.write_text(FORMER)
    with Stub(stub_socket, doubtful):
        ran = ask("render", template(out), out, "--once", "--timeout", "50ms")

    assert ran.code == 5
    assert why in ran.err
    assert out.read_text() == FORMER


def test_at_most_two_files_a_second() -> None:
    """Ten changes a second are rendered at least once and at most twice a second."""
    pace = RenderSchedule(0.1, 1.0)
    rendered = []
    now = 0.0
    for step in range(1, 2_000):
        now = step * 0.01
        if step % 10 == 0:
            pace.change(now)
        due = pace.due()
        if due is not None and due <= now:
            rendered.append(now)
            pace.rendered(now, None)
    apart = [after - before for before, after in pairwise(rendered)]

    assert min(apart) >= APART_SECONDS
    assert max(apart) <= 1.2


def test_a_failed_check_is_repeated(disco: Disco, out: Path) -> None:
    """It needs no change of the services for that."""
    broken = out.with_name("broken")
    disco.register("web", port=80, address="10.0.0.1", ttl="1h")
    ending = disco.register("web", port=81, address="10.0.0.1", ttl="1h")
    with rendering(out, "--check", f"test ! -e {broken}") as process:
        broken.touch()
        ending.close()
        assert remark(process).endswith("failed with code 1")
        broken.unlink()
        wait_until(lambda: out.read_text() == "10.0.0.1:80\n")


IMPATIENT = """
from discoagent.cli import main
from discoagent.cli.commands.render import rendering
rendering.COMMAND_SECONDS = 0.5
main()
"""


@pytest.mark.parametrize("terminal", [False, True])
@pytest.mark.usefixtures("disco")
def test_a_command_that_takes_too_long_ends_with_its_children(out: Path, terminal: bool) -> None:
    """What a command has started in time stays, and a terminal remains usable for the commands."""
    daemon, child = out.with_name("daemon"), out.with_name("child")
    check = f"nohup sleep 600 >/dev/null 2>&1 & echo $! >{daemon}"
    if terminal:
        check = f"read password </dev/tty && {{ {check}; }}"
    then = f"sh -c 'echo $$ >{child}; exec nohup sleep 600 >/dev/null 2>&1' && echo done"
    words = ["render", template(out), out, "--once", "--check", check, "--exec", then]
    keyboard, device = os.openpty()
    os.write(keyboard, b"typed\n")
    try:
        ran = subprocess.run(
            ["setsid", "--wait", *["--ctty"] * terminal, sys.executable, "-c", IMPATIENT, *words],
            env=environment(),
            stdin=device,
            stderr=subprocess.PIPE,
            text=True,
            check=False,
        )
        assert ran.returncode == 1
        assert ran.stderr.endswith("&& echo done` was stopped after 0.5 s\n")
        assert ended(int(child.read_text()))
        assert not stat_of(int(daemon.read_text())).has_ended
    finally:
        with suppress(ProcessLookupError, FileNotFoundError):
            os.kill(int(daemon.read_text()), signal.SIGKILL)
        os.close(keyboard)
        os.close(device)


@pytest.mark.parametrize(
    ("text", "watched"),
    [
        (
            '{{ service("web") | length }}{% set _ = service("db") %}',
            {"web", "db"},
        ),
        ('{{ service("w" ~ "eb") | length }}{% set _ = service("db") %}', set()),
        ('{{ service(name="web") | length }}{% set _ = service("db") %}', set()),
        ('{% set f = service %}{{ f("web") | length }}{% set _ = service("db") %}', set()),
        ('{{ service("web") | length }}{% set _ = service("a b") %}', set()),
        ('{{ services() | length }}{% set _ = service("db") %}', set()),
        ('{% include "part.j2" %}{% set _ = service("db") %}', set()),
    ],
)
def test_once_watches_only_the_named_services(disco, ask, out, monkeypatch, *, text, watched):
    disco.register("web", static=True)
    out.with_name("part.j2").write_text('{{ service("web") | length }}')
    template(out).write_text(text)
    asked, watch = [], Disco.watch
    monkeypatch.setattr(
        Disco, "watch", lambda it, *names, **how: asked.append({*names}) or watch(it, *names, **how)
    )

    assert ask("render", str(template(out)), "-", "--once").out == "1"
    assert asked == [watched]
