"""What a real agent refuses, drops or cannot do is in its log, and in `doctor` while it lasts."""

import os
import signal
import socket
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from discoagent.agent.registry.admission import Admission
from discoagent.api import protocol
from discoagent.errors import AgentUnavailable, Refused
from discoagent.model.check import Check
from discoagent.store.directory import LEDGER_NAME
from tests.agent.harness import NO_DOORS, scratch_directory, start_agent
from tests.agent.programs.small_limits import ENTRIES, SECRET
from tests.agent.users import STRANGER, as_user, privileges
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

PROGRAM = "tests.agent.programs.small_limits"
NO_NAMES = "tests.agent.programs.no_names"


@pytest.fixture
def directory():
    with scratch_directory() as directory:
        yield directory


@pytest.fixture
def agent(directory):
    with start_agent(directory, program=PROGRAM, settings={"socket_mode": "0666"}) as agent:
        yield agent


def assert_reported(agent, subject, text):
    """Check that a trouble has one line and one finding, which agree, and that it ends."""
    line = agent.logged(text)
    ((found_subject, state, found, advice),) = agent.findings()
    assert (found_subject, state) == (subject, "warning")
    assert text in found
    assert advice
    assert f"; {advice}" in line
    assert SECRET not in line + found
    assert sum(text in it for it in agent.lines) == 1

    Path(agent.socket).with_name("later").touch()

    assert agent.findings() == []


def test_ordinary_mistakes_are_not_reported(agent):
    with agent.raw() as asker:
        asker.register("web", id="one", lifetime=["static"])
        asker.register("down", port=1, checks=[{"kind": "tcp"}])
        asker.refusal("register", service="web", id="one")  # to be followed by `replace`
        asker.refusal("register", service="web", argument_of_a_later_release=1)
        asker.refusal("register", service="web", port=0, dry_run=True)
        asker.refusal("renew", id="web/expired")
        asker.refusal("get", id="wbe")
        asker.refusal("list", filter="port ==")
        asker.refusal("lsit")
    with socket.socket(socket.AF_UNIX) as probe:
        probe.connect(agent.socket)
    host, _, port = agent.bind.rpartition(":")
    socket.create_connection((host, int(port))).close()

    assert agent.findings() == []
    agent.stop()
    assert [line for line in agent.lines if "warning" in line] == []


@pytest.mark.root
def test_a_registration_that_the_policy_refuses(directory):
    (directory / "agent.toml").write_text('[policy]\nregister = { db = ["root"] }\n')
    settings = {"socket_mode": "0666", **NO_DOORS}
    flags = ["--config", str(directory / "agent.toml")]
    with start_agent(directory, program=PROGRAM, settings=settings, arguments=flags) as agent:

        def register():
            with agent.raw() as asker:
                return {asker.refusal("register", service="db").kind for _ in range(50)}

        assert as_user(STRANGER, register) == {"policy"}

        assert_reported(agent, "requests", f"db may not be registered by uid {STRANGER}")


@pytest.mark.parametrize(
    ("operation", "arguments", "text"),
    [
        ("register", {"service": "web", "meta": {"pass": SECRET * 99}}, "its `meta` is invalid"),
        ("track", {"topic": "room", "key": "bob", "meta": SECRET}, "refused `track` of 'room' by"),
        ("ttl", {"id": "db/one", "word": "pass", "note": SECRET}, "refused `ttl` of 'db/one' by"),
        ("renew", {"id": "db/one"}, f"refused `renew` of 'db/one' by uid {os.geteuid()} (pid"),
    ],
)
def test_an_invalid_change_is_reported_without_its_values(agent, operation, arguments, text):
    with agent.raw() as asker:
        asker.register("db", id="one")
        asker.refusal(operation, **arguments)

    assert_reported(agent, "requests", text)


def test_a_quota_of_entries(agent):
    with agent.raw() as asker:
        for number in range(ENTRIES):
            asker.register("web", id=str(number))
        asker.refusal("register", service="db")

    assert_reported(agent, "limits", f"has {ENTRIES} entries on this node, the maximum for one")


def test_a_quota_of_watches(agent):
    with agent.raw() as asker:
        asker.watch("web")
        asker.refusal("watch", services=["db"])

    assert_reported(agent, "limits", "has 1 watches, the maximum for one user")


def test_a_quota_of_connections(agent):
    with ExitStack() as stack, suppress(AgentUnavailable):
        before = agent.sockets
        for _ in range(10):
            stack.enter_context(agent.raw()).ask("ping")
    wait_until(lambda: agent.sockets <= before)

    assert_reported(agent, "connections", "connections to this agent, the maximum for one user")


def test_too_large_a_request(agent):
    with agent.raw() as asker:
        asker.send("register", service="web", meta={"a": "x" * protocol.REQUEST_BYTES_MAX})
        agent.logged("broke the protocol")

    assert_reported(agent, "connections", f"{protocol.REQUEST_BYTES_MAX} are allowed")


def test_a_watch_that_falls_behind(agent):
    with agent.raw() as watcher, agent.raw() as asker:
        watcher.answer_to(watcher.watch("web").number)  # and it gives no further credit
        for number in range(ENTRIES):
            asker.register("web", id=str(number))

    assert_reported(agent, "watches", "is too far behind: it misses events")


def test_an_internal_error_has_one_traceback(agent):
    agent.expect_traceback()
    with agent.raw() as asker:
        for _ in range(20):
            assert "internal error" in asker.refusal("topics").message

    assert_reported(agent, "internal", "internal error in `topics` by uid")
    agent.stop()
    assert sum(line.startswith("Traceback") for line in agent.lines) == 1


def test_checks_that_wait_too_long_for_their_turn(agent):
    check = {"kind": "exec", "command": ["sh", "-c", f"sleep 0.3 # {SECRET}"], "interval_ms": 100}
    with agent.raw() as asker:
        for name in ("a", "b"):
            asker.register(name, checks=[check])
        agent.logged("for its turn")
        for name in ("a", "b"):
            asker.ask("deregister", id=name)

    assert_reported(agent, "checks", f"the exec checks of uid {os.geteuid()} are too many")


def test_a_socket_that_is_removed(agent):
    os.unlink(agent.socket)

    assert_reported(agent, "socket", "was removed: created it again")


def test_an_instance_that_cannot_be_restored(directory):
    with start_agent(directory) as agent, agent.raw() as asker:
        asker.register("web", id="one")
        agent.stop()

    with start_agent(directory, program=PROGRAM) as agent:
        assert_reported(agent, "services", "web/one is not restored: no file descriptor is left")


def test_a_slow_disk(directory):
    program = "tests.agent.programs.slow_disk"
    with start_agent(directory, program=program) as agent, agent.raw() as asker:
        for number in range(5):
            asker.register("web", id=str(number), lifetime=["lease", 600_000])

        assert [it[:2] for it in agent.findings()] == [("disk", "warning")]
        agent.stop()
        assert sum("the state directory is slow" in line for line in agent.lines) == 1


def test_a_ledger_that_cannot_be_opened(directory):
    (directory / "a.state").mkdir(mode=0o700)
    (directory / "a.state" / LEDGER_NAME).mkdir()
    with start_agent(directory) as agent:
        agent.logged("each change waits for the disk")

        ((subject, state, text, _),) = agent.findings()
        assert (subject, state, LEDGER_NAME in text) == ("state", "warning", True)


def test_a_peer_whose_name_is_unknown(directory):
    flags = ["--advertise", "gone.invalid:7800"]
    with (
        start_agent(directory, program=NO_NAMES) as a,
        start_agent(directory, "b", join=[a.bind], arguments=flags, program=NO_NAMES),
    ):
        line = a.logged("cannot connect to the peer at gone.invalid:7800: cannot look up")

        ((state, text),) = [it[1:3] for it in a.findings() if it[0] == "lookup"]
        assert (state, text in line) == ("warning", True)


def test_the_command_of_a_refused_check_is_not_quoted():
    admission = Admission(os.geteuid(), privileges(os.geteuid()))
    with pytest.raises(Refused, match="an exec check would run on the agent's host") as refusal:
        admission.check_checks((Check.exec(["ping", SECRET]),), STRANGER, None, in_container=True)

    assert SECRET not in refusal.value.message


def test_a_seed_whose_name_is_unknown(directory):
    config = directory / "agent.toml"
    config.write_text('join = ["gone.invalid:7800"]\n')
    flags = ["--config", str(config)]
    with start_agent(directory, program=NO_NAMES, arguments=flags, ready=False) as agent:

        def lookups():
            return [it[1:3] for it in agent.findings() if it[0] == "lookup"]

        line = agent.logged("warning: seed gone.invalid:7800: cannot look up")
        assert "; correct or remove it in `join`" in line
        ((state, text),) = lookups()
        assert (state, text in line) == ("warning", True)

        config.write_text("")
        agent.process.send_signal(signal.SIGHUP)

        wait_until(lambda: not lookups())
