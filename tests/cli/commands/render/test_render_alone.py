"""`render` beside an agent that has started without reaching a peer."""

import shutil

import pytest

from discoagent.client import Disco
from tests.agent.harness import Cluster, scratch_directory
from tests.cli.agents import Agent, clear
from tests.cli.commands.render.test_render import FORMER, WEB, out, rendering, template
from tests.cli.ctl import ANSWER_SECONDS, remark
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

__all__ = ["out"]

ALL = "{% for it in services() %}{% for it in service(it.service) %}\n{{ it | hostport }}\n"
ALL += "{% endfor %}{% endfor %}\n"
BRIEFLY = ("--allow-empty", "50ms")
KEPT = "keeps the last known instances: the agent is alone"
HELD = "stays as it is: the agent is alone"


@pytest.fixture(scope="module")
def lone_agent():
    with scratch_directory() as directory, Agent("a", directory) as agent:
        agent.start("127.0.0.1:1")
        yield agent


@pytest.fixture
def alone(lone_agent, monkeypatch):
    monkeypatch.setenv("DISCO_SOCKET", lone_agent.socket)
    with Disco(lone_agent.socket, timeout=ANSWER_SECONDS) as disco:
        assert disco.status()["alone"]
        yield disco
        clear(disco)


@pytest.mark.parametrize("text", [WEB, ALL], ids=["by name", "all services"])
@pytest.mark.usefixtures("alone", "answers_in_time")
def test_an_older_file_stays_unless_it_may_be_emptied_at_once(ask, out, text):
    template(out).write_text(text)
    out.write_text(FORMER)
    ran = ask("render", template(out), out, "--once", "--timeout", "100ms", *BRIEFLY)

    assert (ran.code, out.read_text()) == (5, FORMER)
    assert HELD in ran.err
    assert ask("render", template(out), out, "--once", "--allow-empty", "0").code == 0
    assert out.read_text() == ""


@pytest.mark.parametrize("text", [WEB, ALL], ids=["by name", "all services"])
def test_a_new_file_follows_the_own_instances(alone, out, text):
    template(out).write_text(text)
    with rendering(out, *BRIEFLY):
        with alone.register("web", port=80, address="10.0.0.1"):
            wait_until(lambda: out.read_text() == "10.0.0.1:80\n")
        wait_until(lambda: out.read_text() == "")


def test_the_instances_of_another_node_stay_until_a_peer_answers(tmp_path):
    """One file names the service, and the other lists it beside a local one, which still ends."""
    named, listing = (tmp_path / it / "out.conf" for it in ("named", "listing"))
    for path, text in ((named, WEB), (listing, ALL)):
        path.parent.mkdir()
        template(path).write_text(text)
    with Cluster("a", "b", settings={"timing.restart_grace": "0s"}) as cluster:
        with cluster["a"].raw() as here, cluster["b"].raw() as there:
            here.register("own", port=80, address="10.0.0.1", lifetime=["static"])
            there.register("web", port=80, address="10.0.0.2", lifetime=["static"])
            wait_until(lambda: here.list("web"))
        options = ("--socket", cluster["a"].socket, *BRIEFLY)
        with rendering(named, *options) as first, rendering(listing, *options) as second:
            cluster["a"].stop()
            cluster["b"].kill()
            cluster.start("a")
            for process in (first, second):
                while KEPT not in (said := remark(process)):
                    assert "stays as it is" in said
                assert "instances of web;" in said
            assert named.read_text() == "10.0.0.2:80\n"
            assert listing.read_text() == "10.0.0.1:80\n10.0.0.2:80\n"
            with Disco(cluster["a"].socket, timeout=ANSWER_SECONDS) as disco:
                disco.deregister("own")
            wait_until(lambda: listing.read_text() == "10.0.0.2:80\n")

            shutil.rmtree(cluster["b"].state)
            cluster.start("b")
            wait_until(lambda: (named.read_text(), listing.read_text()) == ("", ""))
