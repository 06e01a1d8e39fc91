"""The rows of `health/state/any`, as the proxy fabio reads them by default."""

import pytest

from discoagent import Check
from tests.doors.containers.door import QUICK, ContainersDoor
from tests.doors.containers.mock_engine import MockEngine
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough

SERVICE = "/v1/agent/service"


def rows(host, service):
    found = host.door.ask("/v1/health/state/any").json
    return {it["CheckID"]: it["Status"] for it in found if it["ServiceName"] == service}


def has_route(host, service, state):
    """Wait for the state of a service's only instance; return whether any of its checks passes."""
    path = f"/v1/instances?all&service={service}"
    wait_until(lambda: [it["state"] for it in host.door.ask(path).json] == [state])
    return "passing" in rows(host, service).values()


def ttl(**options):
    return Check.ttl("1h", **options)


@pytest.mark.parametrize(
    ("service", "checks", "state"),
    [
        ("unchecked", [], "passing"),
        ("healthy", [ttl(id="ready", initial="passing"), ttl(initial="passing")], "passing"),
        ("failing", [ttl(id="ready", initial="critical")], "critical"),
        ("starting", [ttl(id="ready")], "pending"),
        ("both", [ttl(id="ready", initial="critical"), ttl(initial="passing")], "critical"),
    ],
)
def test_only_a_usable_instance_has_a_route(host, service, checks, state):
    host.disco.register(service, static=True, check=checks)

    assert has_route(host, service, state) == (state == "passing")


def test_a_failing_check_of_the_node_ends_the_route(host):
    host.disco.register("on-node", id="n", static=True)
    host.disco.add_check(None, ttl(id="disk", initial="passing"))
    try:
        host.disco.ttl(None, "fail", check="disk", note="only for root")

        assert not has_route(host, "on-node", "critical")
        assert host.door.ask("/v1/agent/checks").json["service:n"]["Output"].startswith("disk: ")
    finally:
        host.disco.remove_check(None, "disk")
    assert has_route(host, "on-node", "passing")


def test_a_containers_state_appears_only_in_the_summary(host, tmp_path_factory):
    with (
        MockEngine(tmp_path_factory.mktemp("e") / "engine") as engine,
        ContainersDoor(host.agent.socket, engine.path, module=QUICK),
    ):
        engine.run("box", {"SERVICE_NAME": "boxed"}, health="starting")
        assert not has_route(host, "boxed", "pending")
        engine.change("box", Health={"Status": "unhealthy"})
        assert not has_route(host, "boxed", "critical")
        engine.change("box", Health={"Status": "healthy"})
        assert has_route(host, "boxed", "passing")
        assert rows(host, "boxed") == {"service:box": "passing"}

        host.disco.add_check("boxed/box", ttl(id="ready", initial="critical"))
        assert not has_route(host, "boxed", "critical")

        # A check that takes the id of the summary must not hide the container's state.
        host.disco.add_check("boxed/box", ttl(id="service:box", initial="passing"))
        engine.change("box", Status="paused")
        wait_until(lambda: rows(host, "boxed").get("container-paused") == "critical")


def test_a_definition_of_consul_keeps_exactly_its_rows(host):
    checks = [
        {"CheckID": "container-up", "TTL": "23h", "Status": "passing"},
        {"CheckID": "ready", "TTL": "1h"},
    ]
    for body in ({"Name": "defined", "Checks": checks}, {"Name": "bare"}):
        assert host.door.ask(f"{SERVICE}/register", "PUT", body).status == 200

    assert rows(host, "defined") == {"container-up": "passing", "ready": "critical"}
    assert rows(host, "bare") == {}


def test_a_report_to_the_summary_reaches_the_check_without_an_id(host):
    checks = [ttl(), ttl(id="other", initial="passing")]
    host.disco.register("reporting", id="r", static=True, check=checks)
    wait_until(lambda: rows(host, "reporting") == {"service:r": "critical", "other": "passing"})

    assert host.door.ask("/v1/agent/check/pass/service:r", "PUT").status == 200

    assert rows(host, "reporting") == {"service:r": "passing", "other": "passing"}
