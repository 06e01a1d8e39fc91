"""`GET /metrics/cluster`, which the alert rules read."""

import socket

import pytest

from tests.agent.constants import NEVER_ALONE
from tests.agent.harness import Cluster, own_loopback, start_agent
from tests.doors.door import HttpDoor
from tests.waiting import wait_until

PATH = "/metrics/cluster"


def samples(door, query=""):
    """Return the lines of an answer without their prefix; none for an error."""
    lines = door.ask(PATH + query).body.decode().splitlines()
    return {it.removeprefix("discoagent_") for it in lines if it.startswith("discoagent_")}


def test_services_are_counted_by_state(host):
    for port in (1, 2, 3):
        host.disco.register("web", port=port, static=True)
    host.disco.register("Big.Db", port=4, static=True)
    for name in ("web/web-1", "Big.Db/Big.Db-4"):
        host.disco.maint(name)
    counted = {
        'service_usable_instances{service="web"} 2',
        'service_instances{service="web",state="passing"} 2',
        'service_instances{service="web",state="maint"} 1',
        'service_usable_instances{service="Big.Db"} 0',
        'service_instances{service="Big.Db",state="maint"} 1',
        'node_up{node="a"} 1',
    }

    wait_until(lambda: samples(host.door) == counted)
    answer = host.door.ask(f"{PATH}?expect=web&expect=mail&expect=mail")

    assert answer.headers["Content-Type"] == "text/plain; version=0.0.4; charset=utf-8"
    assert answer.body.count(b'"mail"') == 1  # Prometheus takes a repeated series for an error
    assert samples(host.door, "?expect=web&expect=mail") - counted == {
        'service_usable_instances{service="mail"} 0'
    }
    assert samples(host.door) == counted
    assert b"discoagent_service" not in host.door.ask("/metrics").body


@pytest.mark.parametrize(
    ("query", "field"),
    [
        ("expect=", "expect"),
        ("expect=web,db", "expect"),
        ("expect=web%0A", "expect"),
        ("expect=a%22%7D%201%0Aup%7Ba=%22", "expect"),
        ("service=web", "query"),
        ("dc=west", "dc"),
    ],
)
def test_a_wrong_parameter_is_refused(host, query, field):
    answer = host.door.ask(f"{PATH}?{query}")

    assert (answer.status, answer.json["error"]["field"]) == (400, field)


def test_there_are_no_numbers_while_the_agent_is_away_or_not_ready(tmp_path):
    def refusal():
        answer = door.ask(PATH)
        return answer.json["error"]["message"] if answer.status == 503 else ""

    with start_agent(tmp_path) as agent, HttpDoor(agent.socket) as door, socket.socket() as seed:
        assert samples(door) == {'node_up{node="a"} 1'}
        agent.stop()
        wait_until(lambda: "does not answer" in refusal())
        assert door.ask("/v1/services").status == 200

        seed.bind((own_loopback(), 0))  # it refuses connections
        join = ["{}:{}".format(*seed.getsockname())]
        with start_agent(tmp_path, join=join, ready=False, constants=NEVER_ALONE):
            wait_until(lambda: "not ready" in refusal())


def test_the_door_reports_an_agent_that_has_never_started_or_has_stopped(tmp_path):
    def says(following):
        answer = door.ask("/metrics")
        assert answer.status == 200
        return b'discoagent_door_following{door="http"} %d' % following in answer.body

    with start_agent(tmp_path) as agent:
        agent.stop()
    with HttpDoor(agent.socket, until=r"listening on \S+:(\d+), waiting for the agent") as door:
        assert says(0)
        with start_agent(tmp_path) as agent:
            wait_until(lambda: says(1))
            agent.stop()
            wait_until(lambda: says(0))


def test_a_node_is_up_until_it_is_down_or_has_left():
    with (
        Cluster("a", "b", "c", settings={"timing.restart_grace": "0s"}) as cluster,
        HttpDoor(cluster["a"].socket) as door,
    ):
        wait_until(lambda: samples(door) == {f'node_up{{node="{it}"}} 1' for it in "abc"})
        cluster["b"].stop()
        with cluster["c"].raw() as asker:
            asker.ask("leave")

        wait_until(lambda: samples(door) == {'node_up{node="a"} 1', 'node_up{node="b"} 0'})
