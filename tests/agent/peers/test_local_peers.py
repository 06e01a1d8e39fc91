"""Without a key and without `insecure`, an agent's peers must run as its own user."""

import os
import re
import shlex
import signal
import subprocess
import sys

import pytest

from tests.agent.harness import Cluster, scratch_directory, start_agent
from tests.agent.users import STRANGER
from tests.house.project import ROOT
from tests.processes import clean_environment
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

OTHER_USER = "tests.agent.programs.other_user"
NO_SOCK_DIAG = "tests.agent.programs.no_sock_diag"
DISCOCTL = [sys.executable, "-m", "discoagent.cli"]
as_two_users = pytest.mark.root("CAP_DAC_READ_SEARCH")


@pytest.fixture
def directory():
    with scratch_directory() as path:
        yield path


@pytest.fixture
def home():
    """Return a directory of the other user."""
    with scratch_directory() as path:
        os.chown(path, STRANGER, STRANGER)
        yield path


def insecure():
    return {"settings": {"insecure": "true"}}


def nodes(agent):
    with agent.raw() as asker:
        return asker.states()


def services(agent):
    with agent.raw() as asker:
        return {it.service for it in asker.list()}


def offer(agent, service):
    with agent.raw() as asker:
        asker.register(service, lifetime=["static"])


def refusals(agent):
    return [it for it in agent.lines if "refused a peer" in it]


@as_two_users
@pytest.mark.parametrize("caller", ["outsider", "agent"])
def test_another_user_is_no_peer(directory, home, caller):
    """The outsider's agent would accept anyone. It joins, or it has the port of a seed."""
    starts = {
        "agent": lambda **it: start_agent(directory, "a", **it),
        "outsider": lambda **it: start_agent(home, "x", program=OTHER_USER, **insecure(), **it),
    }
    (listener,) = starts.keys() - {caller}
    with starts[listener]() as first, starts[caller](join=[first.bind]) as second:
        agent, outsider = sorted((first, second), key=lambda it: it.node)
        offer(agent, "web")
        offer(outsider, "db")

        assert "`key_file`" in agent.logged(f"refused a peer of uid {STRANGER}")
        assert (nodes(agent), services(agent)) == ({"a": "alive"}, {"web"})
        assert (nodes(outsider), services(outsider)) == ({"x": "alive"}, {"db"})
        assert any("refused a peer" in it[2] for it in agent.findings())


@as_two_users
def test_root_is_no_exception_and_the_advice_admits_it(directory, home):
    def start(place, node, **options):
        (config := place / "agent.toml").touch()
        return start_agent(place, node, arguments=["--config", str(config)], **options)

    with (
        start(home, "x", program=OTHER_USER) as user,
        start(directory, "a", join=[user.bind], **insecure()) as root,
    ):
        advice = re.search("`discoctl (.*?)`", user.logged("refused a peer of uid 0"))[1]
        assert nodes(user) == {"x": "alive"}

        words = shlex.split(advice.replace("FILE", shlex.quote(str(directory / "key"))))
        subprocess.run([*DISCOCTL, *words], env=clean_environment(), check=True)
        (home / "key").touch(0o600)
        (home / "key").write_bytes((directory / "key").read_bytes())
        os.chown(home / "key", STRANGER, STRANGER)
        for agent, place in ((user, home), (root, directory)):
            (place / "agent.toml").write_text(f'key_file = "{place}/key"\n')
            agent.signal(signal.SIGHUP)
        offer(root, "web")

        wait_until(lambda: services(user) == {"web"})


@as_two_users
def test_a_reload_without_insecure_ends_the_peers_of_other_users(directory, home):
    (config := directory / "agent.toml").write_text("insecure = true\n")
    with (
        start_agent(directory, arguments=["--config", str(config)]) as agent,
        start_agent(home, "x", join=[agent.bind], program=OTHER_USER, **insecure()) as outsider,
    ):
        offer(outsider, "db")
        wait_until(lambda: services(agent) == {"db"})

        config.write_text("")
        with agent.raw() as asker:
            asker.ask("reload")
        offer(agent, "web")
        offer(outsider, "cache")

        wait_until(lambda: nodes(agent)["x"] != "alive")
        assert "cache" not in services(agent)
        assert "web" not in services(outsider)


def test_without_sock_diag_all_peers_are_refused(directory):
    with (
        start_agent(directory, program=NO_SOCK_DIAG) as agent,
        start_agent(directory, "b", join=[agent.bind]),
    ):
        assert "`key_file`" in agent.logged("a user that the kernel does not report")
        assert nodes(agent) == {"a": "alive"}


def test_dev_works_without_sock_diag(tmp_path):
    (tmp_path / "sitecustomize.py").write_text(f"import {NO_SOCK_DIAG}\n")
    environment = clean_environment() | {"PYTHONPATH": f"{tmp_path}{os.pathsep}{ROOT}"}
    argv = [*DISCOCTL, "dev", "--", *DISCOCTL, "members"]

    members = subprocess.check_output(argv, env=environment, text=True, timeout=2 * DEADLINE)

    assert members.count("alive") == 3


@pytest.mark.parametrize(
    "program",
    [
        "discoagent.agent",
        pytest.param(
            "tests.agent.programs.user_namespace", marks=pytest.mark.root("user namespaces")
        ),
    ],
)
def test_agents_of_one_user_join_restart_and_leave(program):
    with Cluster("a") as cluster:
        a, first = cluster["a"], cluster.start("b", program=program)
        offer(a, "web")
        offer(first, "db")
        wait_until(lambda: services(a) == services(first) == {"web", "db"})

        first.stop()
        wait_until(lambda: nodes(a)["b"] == "restarting")
        second = cluster.start("b", program=program)
        cluster.wait_acquainted()
        with second.raw() as asker:
            asker.ask("leave")

        wait_until(lambda: nodes(a)["b"] == "left")
        assert [refusals(it) for it in (a, first, second)] == [[], [], []]
