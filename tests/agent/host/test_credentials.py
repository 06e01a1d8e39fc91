"""Owners: the kernel's facts about processes."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from discoagent.agent.host import credentials
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.core.entry import Entry, Kind
from discoagent.core.limits import OWNER_BYTES_MAX
from discoagent.model.check import Check
from discoagent.model.instance import Owner, unpack_owner
from tests.agent.harness import AgentProcess, Raw
from tests.agent.local_world import World, in_world, refusal
from tests.agent.users import as_user


def test_facts_of_this_process() -> None:
    """A living process is known by start, user and executable."""
    facts = credentials.facts(os.getpid())

    assert facts is not None
    assert facts.pid == os.getpid()
    assert facts.uid == os.getuid()
    assert facts.exe == os.path.realpath(sys.executable)
    assert facts.start == credentials.start_time(os.getpid())
    assert credentials.in_our_pid_namespace(os.getpid())


def test_an_ended_process_has_none() -> None:
    """Neither a zombie nor a process that is gone has any."""
    child = subprocess.Popen(["true"])
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)

    assert credentials.start_time(child.pid) is None
    assert credentials.facts(child.pid) is None

    child.wait()

    assert credentials.facts(child.pid) is None
    assert credentials.executable(child.pid) is None
    assert credentials.unit(child.pid) is None
    assert not credentials.in_our_pid_namespace(0)


def test_the_largest_owner() -> None:
    """Peers accept an owner with the longest path and the longest unit, of any bytes."""
    unit = credentials.unit_of(f"0::/{chr(0xFFFD) * 247}.service")
    facts = credentials.ProcessFacts(2**22, 2**63, 2**32 - 1, "x" * 4_095, unit)

    assert unit is not None
    assert len(credentials.process_owner(facts, credentials.boot_id())) <= OWNER_BYTES_MAX


@contextmanager
def a_container() -> Iterator[tuple[int, int]]:
    """Make a pid namespace; return the process that did, and the one within."""
    command = ["unshare", "--pid", "--fork", "--kill-child", "sh", "-c", "echo up; cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as outer:
        assert outer.stdout is not None
        assert outer.stdout.readline() == b"up\n"
        (inner,) = Path(f"/proc/{outer.pid}/task/{outer.pid}/children").read_text().split()
        yield outer.pid, int(inner)


@pytest.mark.root("namespaces")
def test_a_process_in_another_pid_namespace() -> None:
    """Seen also by an agent that may read nothing else of it."""
    with a_container() as (outer, inner):
        assert as_user(4_001, lambda: credentials.in_our_pid_namespace(outer))
        assert not as_user(4_001, lambda: credentials.in_our_pid_namespace(inner))


@pytest.mark.root("namespaces")
def test_the_host_registers_a_process_of_a_container(asker: Raw) -> None:
    """By its pid on the host; the instance ends with it."""
    events = asker.watch("boxed")
    with a_container() as (_, inner):
        assert asker.register("boxed", id="boxed", lifetime=["process", inner]).owner.pid == inner

    assert events.until(lambda it: it.kind == "removed").cause.startswith("exit")


@pytest.mark.root("namespaces")
def test_no_commands_for_a_container() -> None:
    """They would run outside of it, as root where its user is root."""

    async def story(world: World) -> None:
        lease = {"service": "x", "id": "x", "lifetime": ["lease", 60_000]}
        true = [Check.exec(["true"]).packed()]
        with a_container() as (_, inner):
            for pid in (inner, 0):
                inside = ClientCredentials(0, 0, pid, in_container=True)
                error = refusal(world, "register", inside, **lease, checks=true)
                assert (error.code, error.field) == (4, "checks")
                assert "container" in error.message
                world.ask("register", inside, **lease, checks=[Check.ttl("1h").packed()])
                assert refusal(world, "update", inside, id="x", checks=true).code == 4
        assert world.ask("update", id="x", checks=true).state == "pending"

    in_world(story)


def test_unit_out_of_control_groups() -> None:
    """The innermost unit counts; slices are none."""
    cases = {
        "0::/system.slice/web.service\n": "web.service",
        "0::/user.slice/user-0.slice/user@0.service/app.slice/x.service\n": "x.service",
        "0::/system.slice/web.service/payload\n": "web.service",
        "0::/user.slice/user-0.slice/session-3.scope\n": "session-3.scope",
        "0::/system.slice/_x.service\n": "x.service",
        "0::/system.slice\n": None,
        "0::/\n": None,
        "12:cpu:/a.service\n1:name=systemd:/system.slice/b.service\n": "b.service",
        "": None,
        "nonsense\n": None,
    }

    assert {text: credentials.unit_of(text) for text in cases} == cases


def test_identity() -> None:
    """The same process is the same owner; for leases and static entries the user is."""
    one = credentials.ProcessFacts(812, 5, 1000, "/bin/a", None)
    other = one._replace(start=6)
    moved = one._replace(exe="/bin/b")

    assert credentials.same_identity(
        credentials.process_owner(one, "boot"), credentials.process_owner(moved, "boot")
    )
    assert not credentials.same_identity(
        credentials.process_owner(one, "boot"), credentials.process_owner(other, "boot")
    )
    assert not credentials.same_identity(
        credentials.process_owner(one, "boot"), credentials.process_owner(one, "another boot")
    )
    lease = credentials.user_owner("lease", Owner(1000, 1))
    assert credentials.same_identity(lease, credentials.user_owner("lease", Owner(1000, 2)))
    assert not credentials.same_identity(lease, credentials.user_owner("static", Owner(1000, 1)))
    assert not credentials.same_identity(lease, credentials.user_owner("lease", Owner(1001, 1)))


def test_a_packed_owner_is_read_back() -> None:
    """Users see all of its fields."""
    facts = credentials.ProcessFacts(812, 5, 1000, "/bin/a", "a.service")
    entry = Entry(Kind.SERVICE, "web", "web-1", credentials.process_owner(facts, "boot"), b"")

    assert unpack_owner(entry.owner) == Owner(1000, 812, "/bin/a", "a.service")
    assert credentials.describe(unpack_owner(entry.owner)) == "uid 1000 (pid 812, /bin/a)"


def test_permission_to_change() -> None:
    """The owner's user, the agent's own, and root."""
    assert credentials.may_change(ClientCredentials(1000, 0, 1, in_container=False), 1000, 99)
    assert credentials.may_change(ClientCredentials(99, 0, 1, in_container=False), 1000, 99)
    assert credentials.may_change(ClientCredentials(0, 0, 1, in_container=False), 1000, 99)
    assert not credentials.may_change(ClientCredentials(1001, 0, 1, in_container=False), 1000, 99)


INSIDE = """
import sys
from tests.agent.harness import Raw
from discoagent.errors import DiscoError
def code(operation, **arguments):
    try:
        asker.ask(operation, **arguments)
    except DiscoError as error:
        return error.code
    return 0
with Raw(sys.argv[1]) as asker:
    print(
        code("register", service="x", id="inside", lifetime=["lease", 60_000]),
        code("deregister", id="outside"),
        code("drain"),
        code("leave"),
    )
"""


@pytest.mark.root("namespaces")
def test_root_in_a_container(agent: AgentProcess, asker: Raw) -> None:
    """It registers its own, and may neither operate the node nor change what is root's."""
    asker.register("x", id="outside", lifetime=["static"])
    command = ["unshare", "--pid", "--fork", "--kill-child", sys.executable, "-c", INSIDE]
    done = subprocess.run([*command, agent.socket], capture_output=True, text=True, check=True)

    assert done.stdout.split() == ["0", "4", "4", "4"]
    owners = {it.id: it.owner.uid for it in asker.list("x")}
    assert owners == {"outside": 0, "inside": credentials.NOBODY}
    asker.ask("deregister", id="inside")


@pytest.mark.root
@pytest.mark.parametrize(
    ("place", "answers"),
    [
        ([], ["accepted", "accepted", "accepted"]),
        pytest.param(
            ["unshare", "--pid", "--fork", "--kill-child"],
            ["lifetime", "lifetime", "checks"],
            marks=pytest.mark.root("namespaces"),
        ),
    ],
    ids=["host", "container"],
)
def test_a_connection_keeps_its_place_when_its_first_process_ends(agent, place, answers):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, user=4_001) as of_the_host:
        bound = {"service": "x", "dry_run": True, "lifetime": ["process", of_the_host.pid]}
        checked = {**bound, "checks": [Check.exec(["true"]).packed()]}
        requests = [
            ("register", it) for it in (bound, checked, {**checked, "lifetime": ["static"]})
        ]
        heir = [sys.executable, "-m", "tests.agent.host.heir", agent.socket, "4001"]
        printed = subprocess.check_output([*place, *heir, json.dumps(requests)], text=True)

    assert printed.split() == answers
