"""An id that several users have means the asker's instance, else root's or a service file's."""

import json

import pytest

from discoagent.client import Disco
from discoagent.model.check import Check
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER, as_user
from tests.doors.door import HttpDoor, ask
from tests.doors.unprivileged import DOOR
from tests.waiting import wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.root]

BYSTANDER = 4_003
FILE = f"""
[[service]]
name = "db"
id = "db1"
user = {OWNER}
check = [{{ ttl = "1h", id = "beat", initial = "passing" }}]
"""


def put(port, uid, path, body=None):
    return as_user(uid, lambda: ask(port, f"/v1/agent/{path}", "PUT", body).status)


def seen_by(port, uid, service_id, check_id):
    """Return the services that the reading routes take for these ids."""

    def work():
        def read(path):
            return json.loads(ask(port, f"/v1/agent/{path}").body)

        return {
            read("services")[service_id]["Service"],
            read(f"service/{service_id}")["Service"],
            read(f"health/service/id/{service_id}")["Service"]["Service"],
            read("checks")[check_id]["ServiceName"],
        }

    return as_user(uid, work)


def register(socket, uid, service, service_id, check_id, **options):
    def work():
        with Disco(socket) as disco:
            check = Check.ttl("1h", id=check_id, initial="critical")
            disco.register(service, id=service_id, static=True, hold=False, check=check, **options)

    as_user(uid, work)


def test_no_user_takes_over_an_id():
    with scratch_directory() as directory:
        (files := directory / "services.d").mkdir(mode=0o755)
        (config := directory / "agent.toml").write_text("")
        settings = {"socket_mode": "0666", "policy.operators": f'["{DOOR}"]'}
        with (
            start_agent(directory, settings=settings, arguments=["--config", str(config)]) as agent,
            HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
            Disco(agent.socket) as disco,
        ):
            port = door.port
            # The stranger is first, and has names on both sides of the others in the alphabet.
            check = {"CheckID": "beat", "TTL": "1h"}
            mine = {"Name": "mine", "ID": "db1", "Check": check}
            assert put(port, STRANGER, "service/register", mine) == 200
            posing = {"via": "x", "consul-id": "db1"}
            register(agent.socket, STRANGER, "a", "x", "beat", meta=posing)
            register(agent.socket, STRANGER, "z", "web1", "up", meta={"via": "http/0"})
            register(agent.socket, 0, "web", "web1", "up")
            register(agent.socket, OWNER, "old", "job1", "done")
            register(agent.socket, STRANGER, "new", "job1", "done", meta={"via": "x"})
            (files / "db.toml").write_text(FILE)
            assert disco.reload()["problems"] == []
            wait_until(lambda: "db" in door.ask("/v1/catalog/services").json)

            for uid in (0, OWNER, BYSTANDER):
                assert seen_by(port, uid, "db1", "beat") == {"db"}
                assert seen_by(port, uid, "web1", "up") == {"web"}
                assert seen_by(port, uid, "job1", "done") == {"old"}
            assert seen_by(port, STRANGER, "db1", "beat") == {"mine"}
            assert door.ask("/v1/catalog/node/a").json["Services"]["db1"]["Service"] == "db"
            assert door.ask("/v1/agent/health/service/id/db1").status == 200

            assert put(port, 0, "check/warn/beat") == put(port, STRANGER, "check/pass/beat") == 200
            assert [disco.get(f"{it}/db1").state for it in ("db", "mine")] == ["warning", "passing"]
            maintenance = "service/maintenance/db1?enable=true"
            assert put(port, BYSTANDER, maintenance) == 403
            assert put(port, 0, maintenance) == 200
            assert [disco.get(f"{it}/db1").state for it in ("db", "mine")] == ["maint", "passing"]

            assert put(port, 0, "check/register", {"Name": "done", "TTL": "1h"}) == 200
            assert door.ask("/v1/agent/checks").json["done"]["ServiceName"] == ""
            assert seen_by(port, STRANGER, "job1", "done") == {"new"}
