"""Writes to one id that meet, time out, or correct each other."""

import signal
import time
from contextlib import ExitStack, contextmanager

import pytest

from discoagent.client import Disco
from discoagent.model.check import Check
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER
from tests.doors.beside_consul.races import one_check_at_once, one_id_at_once
from tests.doors.door import HttpDoor
from tests.doors.other_users import sent, status_for
from tests.doors.unprivileged import DOOR
from tests.waiting import DEADLINE, wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.root]

UP = {"TTL": "1h", "Status": "passing"}
FILE = '[[service]]\nname = "filed"\ncheck = [{ ttl = "1h", id = "filed" }]\n'


class Host:
    """An agent, and a door with a user of its own, as the units run them."""

    def __init__(self, agent, door, disco):
        self.agent, self.port, self.disco = agent, door.port, disco

    def put(self, uid, path, body=None):
        return status_for(uid, self.port, "PUT", f"/v1/agent/{path}", body)

    def owner(self, name):
        return int(self.disco.get(name).meta["via"].removeprefix("http/"))

    @contextmanager
    def stalled(self):
        self.agent.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.agent.process.send_signal(signal.SIGCONT)


@pytest.fixture(scope="module")
def host():
    settings = {"socket_mode": "0666", "policy.maintainers": f'["{DOOR}"]'}
    with scratch_directory() as directory:
        (directory / "services.d").mkdir(mode=0o755)
        (directory / "services.d/filed.toml").write_text(FILE)
        (config := directory / "agent.toml").write_text("")
        with (
            start_agent(directory, settings=settings, arguments=["--config", str(config)]) as agent,
            HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
            Disco(agent.socket, timeout=DEADLINE) as disco,
        ):
            yield Host(agent, door, disco)


def test_of_two_names_for_an_id_one_stays(host):
    assert one_id_at_once(host.port) == {1}


def test_of_two_services_with_a_check_id_one_keeps_it(host):
    assert one_check_at_once(host.port) == {1}


def test_different_ids_do_not_wait_for_each_other(host):
    """One after the other, each would need the door's timeout of 2 s."""
    path, began = "/v1/agent/service/register", time.monotonic()
    bodies = [{"Name": "apart", "ID": str(it), "Check": UP} for it in range(int(DEADLINE))]
    with ExitStack() as stack, host.stalled():
        connections = [stack.enter_context(sent(0, host.port, "PUT", path, it)) for it in bodies]
        assert {it.getresponse().status for it in connections} == {504}
    assert time.monotonic() - began < DEADLINE


@pytest.fixture
def calm_host():
    """A door that is unsure of earlier changes first asks for the owner, and times out in that."""
    with (
        scratch_directory() as directory,
        start_agent(directory) as agent,
        HttpDoor(agent.socket, module="tests.doors.http.patient_registrar") as door,
        Disco(agent.socket, timeout=DEADLINE) as disco,
    ):
        yield Host(agent, door, disco)


@pytest.mark.parametrize(
    ("path", "body", "undo"),
    [
        ("service/register", {"Name": "late"}, "service/deregister/late"),
        ("service/register", {"Name": "renamed", "ID": "base"}, "service/deregister/base"),
        ("check/register", {"Name": "late", "ServiceID": "base", **UP}, "check/deregister/late"),
    ],
    ids=["a service", "a rename", "a check"],
)
def test_a_deregistration_undoes_a_registration_that_has_timed_out(calm_host, path, body, undo):
    host = calm_host
    assert host.put(0, "service/register", {"Name": "base", "Tags": [undo]}) == 200
    with ExitStack() as stack:
        with host.stalled():
            assert host.put(0, path, body) == 504
            undoing = stack.enter_context(sent(0, host.port, "PUT", f"/v1/agent/{undo}"))
            assert status_for(0, host.port, "GET", "/v1/status/leader") == 200  # it has read that
        assert undoing.getresponse().status == 200

    left = [(it.name, it.checks) for it in host.disco.list("base", "late", "renamed", all=True)]
    assert left == ([] if undo.endswith("base") else [("base/base@a", ())])
    assert host.put(0, "service/deregister/late") == 404


def test_a_rename_that_has_timed_out_is_completed_by_its_repetition(host):
    rename = {"Name": "after", "ID": "twice"}
    assert host.put(OWNER, "service/register", {"Name": "before", "ID": "twice"}) == 200
    with host.stalled():
        assert host.put(OWNER, "service/register", rename) == 504

    assert host.put(OWNER, "service/register", rename) == 200
    assert [it.service for it in host.disco.list("before", "after", all=True)] == ["after"]


def test_the_owner_stays_when_root_changes_a_tag(host):
    service = {"Name": "tagged", "Check": UP}
    assert host.put(OWNER, "service/register", service) == 200

    assert host.put(0, "service/register", {"Name": "tagged", "Tags": ["canary"]}) == 200

    assert host.disco.get("tagged").tags == ("canary",)
    assert host.put(STRANGER, "check/pass/service:tagged") == 403
    assert host.put(OWNER, "check/pass/service:tagged") == 200
    assert host.put(OWNER, "service/register", service) == 200
    assert host.put(OWNER, "service/deregister/tagged") == 200


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("agent/service/register", {"Name": "taken", "Check": UP}),
        ("agent/service/register?replace-existing-checks", {"Name": "taken"}),
        ("instances/taken/taken", {"ttl": "1h"}),
    ],
)
def test_root_takes_an_id_by_any_other_registration(host, path, body):
    assert host.put(OWNER, "service/register", {"Name": "taken", "Check": UP}) == 200

    assert status_for(0, host.port, "PUT", f"/v1/{path}", body) == 200

    assert host.owner("taken") == 0
    assert host.put(OWNER, "service/deregister/taken") == 403
    assert host.put(0, "service/deregister/taken") == 200


def test_only_a_check_that_root_registers_alone_is_taken_from_the_node(host):
    def of_the_node():
        return [it["id"] for it in host.disco.node_checks()]

    disk = {"Name": "disk", **UP}
    assert host.put(0, "check/register", disk) == 200
    assert host.put(OWNER, "service/register", {"Name": "theirs"}) == 200
    assert host.put(OWNER, "check/register", {**disk, "ServiceID": "theirs"}) == 200
    assert (
        host.put(0, "service/register", {"Name": "roots", "Check": {"CheckID": "disk", **UP}})
        == 200
    )
    assert of_the_node() == ["disk"]

    assert host.put(0, "check/register", {**disk, "ServiceID": "roots"}) == 200
    assert of_the_node() == []


def test_what_root_may_do_to_instances_that_the_door_has_not_registered(host):
    """The manual states this."""
    host.disco.register("local", static=True, hold=False, check=Check.ttl("1h", id="local"))
    for name in ("local", "filed"):
        assert host.put(0, f"service/maintenance/{name}?enable=true") == 200
        assert host.put(0, f"service/deregister/{name}") == 403
        assert host.put(0, "service/register", {"Name": name}) == 403
        assert status_for(0, host.port, "PUT", f"/v1/instances/{name}/{name}", {"ttl": 60}) == 403
    assert [host.put(0, f"check/pass/{it}") for it in ("local", "filed")] == [403, 200]


def test_a_real_door_counts_only_for_the_instances_that_it_may_change(host):
    """Root's instance has the door's mark, but this door could not pass its reports on."""
    check = Check.ttl("100ms", initial="critical", deregister_after="100ms")
    marked = {"meta": {"via": "http/0"}, "static": True, "hold": False}
    host.disco.register("marked", check=check, **marked)
    body = {"ttl": "1h", "checks": ["ttl:100ms,initial=critical,deregister_after=500ms"]}
    assert status_for(OWNER, host.port, "PUT", "/v1/instances/silent/1", body) == 200

    wait_until(lambda: not host.disco.list("silent", all=True))
    assert host.disco.list("marked", all=True)
