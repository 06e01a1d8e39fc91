"""`discoctl manual`: sections, links that can be pasted, and the search."""

import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import click
import pytest

from discoagent.cli.app import COMMANDS
from discoagent.cli.commands.manual import search
from tests.cli.ctl import ANSWER_SECONDS, Ask, command
from tests.soak import in_soak

KEY = "security#replace-the-cluster-key"
SHELLS = {
    "bash": ("--norc", "-O", "failglob", "-O", "extglob"),
    "zsh": ("-f", "-o", "extended_glob"),
    "fish": ("--no-config",),
}
Show = Callable[..., str]


@pytest.fixture
def show(ask: Ask) -> Show:
    """Return what `discoctl manual` prints on a terminal with so many columns."""

    def run(columns: int, *args: str) -> str:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("COLUMNS", str(columns))
            patch.setattr(sys.stdout, "isatty", lambda: True)
            patch.setattr(click, "echo_via_pager", sys.stdout.writelines)
            answer = ask("manual", *args)
        assert answer.code == 0, answer.err
        return click.unstyle(answer.out)

    return run


def pages(ask: Ask) -> list[str]:
    return ask("manual", "-o", "name").out.split()


def links(text: str) -> set[str]:
    """Return each command up to the end of its line.

    Examples are indented, and have no links. A table's cell may name the bare command.
    """
    prose = re.sub(r"(?m)^    .*", "", text)
    return set(re.findall(r"\S*discoctl\s+manual\b(?!  ).*", prose))


def offered(ask: Ask, *words: str) -> list[str]:
    """Return the pages and sections that an error lists."""
    answer = ask("manual", *words)
    assert (answer.code, answer.out) == (1, "")
    commands = [shlex.split(line) for line in answer.err.splitlines()[1:]]
    commands = [it for it in commands if it[-1] != "--help"]
    assert all(it[:-1] == ["discoctl", "manual"] for it in commands)
    return [it[-1] for it in commands]


@pytest.mark.parametrize("target", [KEY, KEY.replace("#", ".md#"), "security#Replace the cluster"])
def test_a_section_in_a_pipe_is_markdown_with_its_subsections(ask: Ask, target: str) -> None:
    answer = ask("manual", target)

    assert answer.code == 0
    assert answer.out.startswith("## Replace the cluster key\n")
    assert "\n### After a theft\n" in answer.out
    assert "\n## " not in answer.out
    assert answer.out in ask("manual", "security.md").out


def test_a_section_on_a_terminal(show: Show) -> None:
    lines = show(80, KEY).splitlines()

    assert lines[0] == "Replace the cluster key"
    assert "After a theft" in lines
    assert "Local users" not in lines
    assert show(80, "agent-reference#--check-config").startswith("`--check-config`\n")
    assert show(80, KEY, "-q") == ""


def test_an_unknown_section_names_those_of_the_page(ask: Ask) -> None:
    found = offered(ask, "security#nope")

    assert {KEY, "security#after-a-theft"} < set(found)
    assert all(it.startswith("security#") for it in found)
    assert offered(ask, "agent.toml#nope") == ["agent.toml"]
    assert offered(ask, "security#a") == found  # the beginning of several


@pytest.mark.parametrize("columns", [60, in_soak(80), in_soak(100)])
def test_every_link_is_a_command_that_works(ask: Ask, show: Show, columns: int) -> None:
    found = {link for page in pages(ask) for link in links(show(columns, page))}

    assert sum("#" in it for it in found) > 50
    for link in found:
        assert re.fullmatch(r"discoctl manual ([\w.-]+|'[\w.-]+#[\w-]+')", link)
        assert ask(*shlex.split(link)[1:]).code == 0, link


@pytest.mark.parametrize("shell", SHELLS)
def test_shells_pass_each_link_on(ask: Ask, show: Show, shell: str, tmp_path: Path) -> None:
    if not shutil.which(shell):
        pytest.skip(f"no {shell} here")
    found = sorted({link for page in pages(ask) for link in links(show(80, page))})
    script = "\n".join(it.replace("discoctl", "echo", 1) for it in found)

    said = subprocess.check_output(
        [shell, *SHELLS[shell], "-c", script],
        cwd=tmp_path,
        env={"HOME": str(tmp_path), "PATH": str(Path(shutil.which(shell) or "").parent)},
        text=True,
        timeout=ANSWER_SECONDS,
    )

    assert f"manual {KEY}" in said
    assert said.splitlines() == [" ".join(shlex.split(it)[1:]) for it in found]


@pytest.mark.parametrize(
    ("words", "best"),
    [
        ("upgrade", "operating#upgrade"),
        ("UPGRADES", "operating#upgrade"),
        ("uninst", "operating#uninstall"),
        ("split-brain", "runbooks#the-network-was-split"),
        ("DISCO_OUTPUT", "services#in-scripts"),
        ("pub/sub", "broadcast"),
        ("How do I uninstall?", "operating#uninstall"),
        ("how do I rotate the key", KEY),
        ("why is my instance missing", "services#see-why-an-instance-is-missing"),
    ],
)
def test_a_word_leads_to_its_section(ask: Ask, words: str, best: str) -> None:
    assert offered(ask, *words.split())[0] == best


def test_the_name_of_a_command_leads_to_its_help(ask: Ask) -> None:
    for name in sorted(COMMANDS.keys() - pages(ask)):
        title, first, *_ = ask("manual", name).err.splitlines()

        assert title.startswith(f"discoctl: {name}: found in")
        assert first == f"  discoctl {name} --help"
    assert "discoctl drain --help" in ask("manual", "Drain", "-o", "json").error["message"]
    assert "discoctl drain --help" in ask("manual", "drain", "xyzzy").err
    assert "--help" not in ask("manual", "firewall").err


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        ("replace key", KEY),
        ("rotate keys", KEY),
        ("http tls", "http#tls"),
        ("network partition", "runbooks#the-network-was-split"),
        ("decommission", "runbooks#retire-a-host"),
        ("troubleshooting", "runbooks"),
        ("drain", "services#drain-an-instance"),
        ("getting started", "start"),
        ("quickstart", "start"),
        ("zero downtime", "services#deploy-host-by-host"),
        ("healthcheck", "checks"),
        ("leader election", "concepts#what-it-is-not"),
        ("consistent hashing", "python#choose-an-instance-by-a-key"),
        ("new hostname", "agent-reference#hostname-and-node-name-changes"),
        ("changed IP address", "agent-reference#changing-the-ip-address"),
        ("precedence", "agent-reference#precedence-of-configuration-settings"),
        ("reload", "agent-reference#reloading-configuration-settings"),
        ("flapping", "runbooks#a-node-is-flapping"),
        ("clock skew", "production#checklist"),
        ("separate environments", "operating#configure"),
        ("self-signed certificate", "checks#common-cases"),
        ("ntp", "production#checklist"),
        ("multiple clusters", "datacenters"),
        ("multiple workers", "python#under-gunicorn-or-another-application-server"),
        ("bootstrap", "operating#bootstrap-and-start-order"),
        ("start order", "operating#bootstrap-and-start-order"),
        ("another machine", "operating#run-discoctl-from-another-machine"),
    ],
)
def test_a_common_question_is_answered_in_the_first_results(ask, question, answer):
    assert answer in offered(ask, *question.split())[:3]


@pytest.mark.parametrize(
    ("former", "page"),
    [
        ("glossary", "concepts"),
        ("protocol", "concepts"),
        ("joining", "operating"),
        ("frameworks", "broadcast"),
        ("xds", "grpc"),
        ("render-reference", "integrations"),
        ("xds#while-the-agent-knows-too-little", "grpc"),
        *((f"{it}-reference", it) for it in ("presence", "containers", "datacenters")),
        *((f"{it}-reference", it) for it in ("services", "checks", "python")),
    ],
)
def test_the_name_of_a_former_page_leads_to_its_subject(ask, former, page):
    assert page in [it.partition("#")[0] for it in offered(ask, former)[:3]]


def test_a_word_that_no_section_has_leaves_the_matches_of_the_others(ask: Ask) -> None:
    answer = ask("manual", "flapping", "xylophone")

    assert "some of the words" in answer.err
    assert offered(ask, "flapping", "xylophone") == offered(ask, "flapping")


def test_matches_in_the_text_follow_those_in_headings(ask: Ask) -> None:
    found = offered(ask, "FastAPI")

    assert set(found[:2]) == {"presence#fastapi", "python#fastapi"}
    assert "python#test-an-application" in found
    assert len(found) == len(set(found))


def test_gunicorn_leads_to_the_guide(ask: Ask) -> None:
    best = offered(ask, "gunicorn")[0]

    assert best.partition("#")[0] == "python"
    assert "-- gunicorn" in ask("manual", best).out


@pytest.mark.parametrize("word", ["DiscoagentDatacenterUnreachable", "discoagent_up"])
def test_a_word_of_no_heading_is_found_in_the_text(ask: Ask, word: str) -> None:
    assert word in ask("manual", offered(ask, word)[0]).out


@pytest.mark.parametrize("word", ["a", "the", "must"])
def test_the_list_fits_a_screen(ask: Ask, word: str) -> None:
    assert 0 < len(offered(ask, word)) <= 20


@pytest.mark.parametrize("typed", ["", "(?P<", "\x1b[2Jkey\n", "http#\x1b[2J", "x" * 9000, "../x"])
def test_what_was_typed_stays_text(ask: Ask, typed: str) -> None:
    answer = ask("manual", typed)

    assert answer.code == 1
    assert "\x1b" not in answer.err
    assert len(answer.err) < 3000


@pytest.mark.parametrize(
    "typed", ["NOT drain", "drain AND", '"drain', "^drain", "(drain", "a:drain"]
)
def test_the_query_has_no_operators(ask: Ask, typed: str) -> None:
    found = offered(ask, typed)

    assert found
    assert found == offered(ask, *re.findall("[a-z]+", typed.lower()))


def test_an_sqlite_without_full_text_search(ask: Ask, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search, "_CREATE", "CREATE VIRTUAL TABLE manual USING absent(text)")
    answer = ask("manual", "firewall")

    assert answer.code == 7
    assert "needs an SQLite with FTS5: no such module" in answer.err
    assert ask("manual", KEY).code == 0


@pytest.mark.parametrize("typed", ["keys", "security#nope"])
def test_errors_for_programs(ask: Ask, typed: str) -> None:
    answer = ask("manual", typed, "-o", "json")

    assert (answer.code, answer.out) == (1, "")
    assert {**answer.error, "message": ""} == {
        "code": 1,
        "kind": "none",
        "message": "",
        "field": None,
    }
    assert KEY in answer.error["message"]
    assert ask("manual", typed, "-q") == (1, "", "")


def test_sections_are_completed() -> None:
    manual = command("manual")

    def complete(typed: str) -> list[str]:
        return [it.value for it in manual.params[0].shell_complete(click.Context(manual), typed)]

    assert complete("secu") == ["security"]
    assert complete("security#repl") == [KEY]
    assert complete("nope#") == []


def test_too_many_words_under_a_cap() -> None:
    words = [f"w{it}" for it in range(10_000)]
    capped = ["sh", "-c", 'ulimit -t 5 -v 1000000; exec "$@"', "sh", sys.executable]

    ran = subprocess.run(
        [*capped, "-m", "discoagent.cli", "manual", *words], capture_output=True, check=False
    )

    assert (ran.returncode, b"at most 100 words" in ran.stderr) == (2, True)
