"""Checks run with their whole commands and URLs beside the previous release."""

import shutil
import signal
import sys

import pytest

from discoagent.model.check import Check, of
from tests.agent.harness import Raw
from tests.doors.containers.mock_engine import MockEngine
from tests.doors.containers.test_door import WEB, server
from tests.doors.door import ask
from tests.processes import Running, isolated
from tests.releases.known import PREVIOUS, RELEASES
from tests.releases.running import TODAY, Site
from tests.waiting import wait_until

pytestmark = pytest.mark.releases

QUERY = "/health?token=s3cret"
HOLDER = """
import sys, time, discoagent
with discoagent.Disco(sys.argv[1], timeout=30) as disco:
    disco.register("db", check=discoagent.Check.exec(sys.argv[2:], "100ms")).update(tag="new")
    print("registered", flush=True)
    time.sleep(3600)
"""


def touching(path, **options):
    return Check.exec(["touch", str(path)], "100ms", **options)


def wait_touched(*paths):
    for path in paths:
        path.unlink(missing_ok=True)
    wait_until(lambda: all(it.exists() for it in paths))


def wait_requested(paths):
    """Wait for further requests; all so far must have had the query."""
    count = len(paths)
    wait_until(lambda: len(paths) > count + 1)
    assert set(paths) == {QUERY}


def listed(host):
    """Return the passing checks of the instances and the nodes."""
    with Raw(host.socket) as raw:
        checks = [check for it in raw.list() for check in it.checks]
        checks += [check for it in raw.ask("members")["members"] for check in it["checks"]]
    return [str(of(it)) for it in checks if it["state"] == "passing"]


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=str)
def test_an_upgrade_and_a_rollback_in_a_mixed_cluster(code_of, end):
    previous = code_of(PREVIOUS)
    with Site() as site, server(200) as (port, paths):
        owner, *peers = site.cluster(previous, previous, TODAY)
        files = [site.directory / it for it in ("instance", "node", "later")]
        url = f"http://127.0.0.1:{port}"
        checks = [
            touching(files[0]),
            Check.http(url + QUERY, "100ms"),
            touching(files[1], id="node"),
        ]
        owner.ask(
            "register", service="db", lifetime=["static"], checks=[it.packed() for it in checks[:2]]
        )
        owner.ask("add-node-check", check=checks[2].packed())
        concealed = ["exec:touch ...", f"{url}/health?...", "exec:touch ..."]
        wait_until(lambda: all(listed(it) == concealed for it in peers))

        owner.stop(end)
        owner.start(TODAY)
        wait_until(lambda: all(listed(it) == concealed for it in (owner, *peers)))
        wait_touched(*files[:2])
        wait_requested(paths)

        checks.insert(2, touching(files[2], id="later"))
        owner.ask("add-check", id="db", check=checks[2].packed())
        owner.stop(end)
        owner.start(previous)
        wait_until(lambda: all(listed(it) == [*concealed, "exec:touch ..."] for it in peers))
        wait_touched(*files)
        wait_requested(paths)
        assert [it.dropped() for it in peers] == [{}, {}]


def test_the_previous_library_restores_a_whole_command(code_of):
    with Site() as site:
        (host,) = site.cluster(TODAY)
        file = site.directory / "touched"
        argv = [sys.executable, "-P", "-c", HOLDER, host.socket, "touch", str(file)]
        site.enter_context(Running(argv, code_of(PREVIOUS).environment)).line("^registered$")

        host.stop(signal.SIGKILL)
        shutil.rmtree(host.state)
        host.start(TODAY)

        wait_until(lambda: listed(host) == ["exec:touch ..."])
        wait_touched(file)


@pytest.mark.parametrize("earlier", ["door", "agent"])
def test_the_http_door_keeps_a_query(code_of, earlier):
    door, agent = [code_of(PREVIOUS), TODAY][:: 1 if earlier == "door" else -1]
    with Site() as site, server(200) as (port, paths):
        (host,) = site.cluster(agent)
        http = host.door(door, "discoagent-http")
        check = {"HTTP": f"http://127.0.0.1:{port}{QUERY}", "Interval": "1s"}

        for body in ({"Name": "web", "Check": check}, {"Name": "web", "Tags": ["new"]}):
            assert ask(http, "/v1/agent/service/register", "PUT", body).status == 200

        wait_requested(paths)


def test_the_previous_container_door_keeps_a_query(code_of):
    previous = code_of(PREVIOUS)
    labels = {**WEB, "SERVICE_CHECK_HTTP": QUERY, "SERVICE_CHECK_INTERVAL": "100ms"}
    with Site() as site, server(200) as (port, paths):
        (host,) = site.cluster(TODAY)
        engine = site.enter_context(MockEngine(site.directory / "engine.sock"))
        engine.run("box", labels, ports={"80/tcp": [f"127.0.0.1:{port}"]}, health="starting")
        flags = ["--socket", host.socket, "--engine", f"unix://{engine.path}"]
        argv = [
            *previous.command("discoagent-containers"),
            *isolated(*flags, "--listen", "127.0.0.1:0"),
        ]
        site.enter_context(Running(argv, previous.environment))
        wait_until(lambda: len(listed(host)) == 1)

        engine.change("box", Health={"Status": "healthy"})
        engine.announce("health_status: healthy")

        wait_until(lambda: len(listed(host)) == 2)
        wait_requested(paths)


@pytest.mark.parametrize("changed", ["path", "weight"])
def test_a_watch_on_the_upgraded_host_gets_what_is_published_otherwise(code_of, changed):
    """A state of 0.20.0 has whole paths, and the instances' own `warning` weights."""
    writer = code_of(next(it for it in RELEASES if it.version == "0.20.0"))
    with Site() as site, server(200) as (port, _):
        (host,) = site.cluster(writer)
        path = "/ping/0123456789abcdef" if changed == "path" else "/health"
        check = Check.http(f"http://127.0.0.1:{port}{path}", "100ms").packed()
        host.ask("register", service="db", lifetime=["static"], checks=[check])
        host.ask("register", service="plain", lifetime=["static"])
        wait_until(lambda: listed(host))
        if changed == "weight":
            writer.discoctl(host, "traffic", "weight", "db", "19")
        application = host.application(code_of(PREVIOUS))
        application("watch")

        host.stop()
        host.start(TODAY).wait_caught_up()
        host.ask("register", service="last", lifetime=["static"])

        wait_until(lambda: ["added", "last/last@a"] in application("events"))
        assert sorted(application("events")) == [["added", "last/last@a"], ["updated", "db/db@a"]]
