"""Remarks on commands that succeed, but probably do not do what their author meant."""

import pytest

from discoagent import Check, Disco
from discoagent.cli import output
from tests.agent.harness import scratch_directory, start_agent
from tests.cli.ctl import ANSWER_SECONDS, ctl

pytestmark = pytest.mark.thorough

ONLY_USABLE = "only usable instances were searched"


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory:
        (directory / "agent.toml").touch()
        (directory / "services.d").mkdir()
        (directory / "services.d/db.json").write_text('{"service": {"name": "db", "port": 5432}}')
        with start_agent(directory, arguments=["--config", str(directory / "agent.toml")]) as agent:
            yield agent


@pytest.fixture(autouse=True)
def disco(agent, monkeypatch):
    monkeypatch.setenv("DISCO_SOCKET", agent.socket)
    with Disco(timeout=ANSWER_SECONDS) as disco:
        disco.register("web", port=80, tags="v2", static=True)
        disco.register("c", port=7, check=Check.ttl("1h", initial="critical"))
        disco.reload()
        yield disco


@pytest.mark.parametrize("command", ["list web", "watch web --count 0 --usable"])
def test_a_list_that_is_compared_with_a_text(command):
    """In a process of its own, where the library's log would reach stderr too."""
    words = [*command.split(), "-o", "name", "-f", 'tags != "v2"']
    answer = ctl(*words)

    (remark,) = answer.err.splitlines()
    assert (answer.code, answer.out.split()) == (0, ["web/web-80@a"])
    assert remark.startswith('discoctl: filter: `tags != "v2"` is always true')
    assert '"v2" not in tags' in remark
    assert ctl(*words, "-q") == (0, "", "")


def test_the_library_logs_it_once_for_each_filter(disco, caplog):
    for _ in range(2):
        assert disco.list(filter='tags == "once"') == []
        disco.watch(filter='tags in ["twice"]').close()
        disco.list(filter='"v2" in tags')

    first, second = caplog.messages
    assert '"once" in tags' in first
    assert '"twice" in tags' in second


@pytest.mark.parametrize("form", output.INSTANCE)
@pytest.mark.parametrize("state", ["critical", "maint"])
def test_a_search_for_failing_instances_without_all(ask, form, state):
    words = "list", "-f", f'state == "{state}"', "-o", form
    answer = ask(*words)

    assert answer.code == 1
    assert ONLY_USABLE in answer.err
    assert ask(*words, "-q") == (1, "", "")
    assert ONLY_USABLE not in ask(*words, "--all").err


@pytest.mark.parametrize(
    ("expression", "code"), [('state == "warning"', 1), ('state != "warning"', 0), ("port == 7", 1)]
)
def test_a_correct_script_gets_no_remark(ask, expression, code):
    answer = ask("list", "-f", expression, "-o", "json")

    assert (answer.code, answer.err) == (code, "")
    assert "critical" not in answer.out


@pytest.mark.parametrize("word", ["health", "checks"])
def test_the_words_of_other_tools(ask, word):
    assert "did you mean list --all?" in ask(word).err


@pytest.mark.parametrize(
    "command", ["update {} --tag primary", "deregister {}", "check add {} ttl:1h --check-id t"]
)
def test_a_change_of_an_instance_from_a_file(ask, disco, command):
    answer = ask(*command.format("db").split())

    assert answer.code == 0
    assert "the next reload or start undoes this" in answer.err
    disco.reload()
    assert [(it.tags, it.checks) for it in disco.list("db")] == [((), ())]
    assert ask(*command.format("db").split(), "-q") == (0, "", "")
    assert ask(*command.format("web").split()).err == ""
