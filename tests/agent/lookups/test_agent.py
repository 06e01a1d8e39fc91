"""What a real agent counts, and what `discoctl lookups` says about it."""

import os
import pwd
import signal
from contextlib import ExitStack

import pytest

from discoagent import Disco
from discoagent.agent.host import credentials
from discoagent.agent.lookups.origins import label_of
from discoagent.cli import main
from discoagent.errors import InvalidRequest
from discoagent.model.lookups import UNKNOWN
from tests.adapters.callers import NO_ANSWER, with_requests
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.lookups.reading import counted
from tests.cli.ctl import ARGV
from tests.doors.dns_door import DnsDoor
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent:
        yield agent


@pytest.fixture
def disco(agent):
    with Disco(agent.socket, timeout=DEADLINE) as disco:
        yield disco


@pytest.mark.quick
def test_the_command_names_the_caller_and_the_answers_without_a_usable_instance(
    agent, disco, capsys
):
    legacy = disco.register("legacy", port=80)
    disco.list("legacy")
    disco.maint(legacy.name)
    assert [len(disco.list("legacy", all=it)) for it in (True, False)] == [1, 0]
    caller = label_of(credentials.unit(os.getpid()) or "") or user_name()

    assert main.main(["--socket", agent.socket, "lookups", "LEGACY"], standalone_mode=False) == 0
    out, err = capsys.readouterr()
    head, row = out.splitlines()
    assert head.split() == ["SERVICE", "VIA", "CALLER", "LOOKUPS", "FOUND", "NONE", "LAST"]
    assert " ".join(row.split()).startswith(f"legacy socket {caller} 3 2 ")
    assert err.startswith("discoctl: counted on a since its agent started, ")


def test_the_commands_that_manage_or_explain_a_service_are_none_of_its_users(agent, disco):
    disco.register("managed", id="one", port=80, tags=["v1"])
    for line in (
        "traffic weight managed 5 --tag v1",
        "update one --weight 2",
        "traffic list",
        "why managed",
        "maint on managed",
        "maint off managed",
        "drain managed --dry-run",
        "services --all",
        "traffic unweight managed --tag v1",
    ):
        code = main.main(["--socket", agent.socket, *line.split()], standalone_mode=False)
        assert (code in (0, 1), counted(agent.socket, "managed")) == (True, {}), line


def user_name():
    try:
        return pwd.getpwuid(os.getuid()).pw_name
    except KeyError:
        return f"uid {os.getuid()}"


def test_an_adapter_that_retries_a_missing_service_keeps_counting(agent, disco):
    disco.deregister(disco.register("missed", port=80).name)
    with with_requests(agent.socket) as call:
        for _ in range(3):
            before = counted(agent.socket, "missed").get(("missed", "socket"), (0, 0, 0))
            with pytest.raises(NO_ANSWER):
                call("GET", "http://missed.service.disco.internal/")
            lookups, found_none, _ = counted(agent.socket, "missed")["missed", "socket"]
            assert lookups == found_none > before[0]


def test_the_metrics_have_no_unknown_name_and_an_operator_sees_it(agent, disco):
    disco.list("private.example.com")

    assert counted(agent.socket, "private.example.com") == {
        ("private.example.com", "socket"): (1, 1, 0)
    }
    assert disco.lookups("private.example.com")["lookups"][0]["unknown"]
    assert "private" not in disco.metrics()
    assert f'service="{UNKNOWN}",via="socket",caller="",found="false"' in disco.metrics()


@pytest.mark.parametrize(
    "row", [['a"b', 1, 0, 0], ["web", -1, 0, 0], ["web", 2**40, 0, 0], ["web", 1], "web"]
)
def test_an_invalid_report_is_refused_whole(agent, row):
    with agent.raw() as raw:
        error = raw.refusal("report-lookups", via="dns", rows=[["reported", 1, 0, 0], row])

    assert (type(error), error.field) == (InvalidRequest, "rows")
    assert ("reported", "dns") not in counted(agent.socket)


def test_a_service_that_ended_before_a_restart_is_no_unknown_name_in_a_flood():
    """Otherwise a reboot would end the alert, and hide the callers from a retirement."""
    with scratch_directory() as directory:
        with start_agent(directory) as agent, Disco(agent.socket, timeout=DEADLINE) as disco:
            disco.deregister(disco.register("Retired", port=80).name)
            assert agent.stop() == 0
        with start_agent(directory) as agent, DnsDoor(agent.socket) as dns, agent.raw() as raw:
            assert not dns.ready().addresses("retired.service")
            wait_until(lambda: ("Retired", "dns") in counted(agent.socket))
            for block in range(100):
                raw.list(*(f"name-{block}-{it}" for it in range(1_000)))
            raw.register("late", port=80)
            raw.list("late")
            raw.list("retired")
            with Disco(agent.socket, timeout=DEADLINE) as disco:
                samples = [it for it in disco.metrics().splitlines() if "lookups_total{" in it]

    counts = {
        (it.split('"')[1], it.split('"')[3], it.split('"')[7]): it.split()[-1] for it in samples
    }
    assert {
        key: int(it) for key, it in counts.items() if it != "0" and key[:2] != (UNKNOWN, "dns")
    } == {
        ("Retired", "dns", "false"): 1,
        ("Retired", "socket", "false"): 1,
        ("late", "socket", "true"): 1,
        (UNKNOWN, "socket", "false"): 100_000,
    }


def test_a_template_follows_after_a_hang_and_after_a_restart_without_its_service():
    def following():
        return counted(agent.socket, "legacy").get(("legacy", "socket"), (0, 0, 0))[2]

    with scratch_directory() as directory, ExitStack() as stack:
        agent, out = stack.enter_context(start_agent(directory)), directory / "out"
        (directory / "template").write_text("{{ service('legacy') | length }}")
        raw = stack.enter_context(agent.raw())
        raw.register("legacy", id="1", lifetime=["static"])
        words = ["render", directory / "template", out, "--allow-empty", "0", "--quiet", "1s"]
        render = stack.enter_context(Running([*ARGV, "--socket", agent.socket, *words]))
        wait_until(following)

        raw.ask("deregister", id="legacy/1")
        agent.signal(signal.SIGSTOP)
        try:
            wait_until(lambda: "away" in "".join(render.lines) or out.read_text() == "0")
        finally:
            agent.signal(signal.SIGCONT)
        wait_until(lambda: out.read_text() == "0" and following())

        assert agent.stop() == 0
        agent = stack.enter_context(start_agent(directory))
        wait_until(following)


def test_a_door_that_stops_sends_its_last_counts(agent, disco):
    disco.register("last", port=80, address="127.0.0.1")
    with DnsDoor(agent.socket) as dns:
        assert dns.ready().addresses("last.service")
        wait_until(lambda: counted(agent.socket, "last"))
        assert dns.addresses("last.service")  # within the pause after that batch
        dns.stop()

    wait_until(lambda: counted(agent.socket, "last") == {("last", "dns"): (2, 0, 0)})
