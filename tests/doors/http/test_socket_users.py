"""Broadcasts and presence over HTTP are for the users of the agent's socket, or need a token."""

import grp
import json
import os
import pwd
from contextlib import ExitStack

import pytest

from discoagent.client import Disco
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import STRANGER
from tests.doors.door import HttpDoor
from tests.doors.other_users import BROADCAST, REFUSED, SERVED, private_statuses, sent, status_for
from tests.doors.tls_door import READ_TOKEN, TOKEN, write_secret
from tests.doors.unprivileged import DOOR
from tests.waiting import DEADLINE, wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.root]

ACCOUNTS = {it.pw_name: it for it in pwd.getpwall()}
SECRET = "only-for-members"


class Site(ExitStack):
    """An agent whose socket has the primary group of `member`, and a door in that group."""

    def __init__(self, mode="0660", variables=None, **tokens):
        super().__init__()
        if not {"nobody", "daemon"} <= ACCOUNTS.keys():
            pytest.skip("missing: the users nobody and daemon")
        self.member, self.outsider = ACCOUNTS["nobody"].pw_uid, ACCOUNTS["daemon"].pw_uid
        self.group = grp.getgrgid(ACCOUNTS["nobody"].pw_gid)
        self._directory = self.enter_context(scratch_directory())
        self.start_agent(mode)
        variables = {"DOOR_GROUP": str(self.group.gr_gid), **(variables or {})}
        for setting, token in tokens.items():
            write_secret(file := self._directory / setting, token)
            os.chown(file, DOOR, DOOR)
            variables[f"DISCOAGENT_HTTP__{setting.upper()}"] = str(file)
        door = HttpDoor(self.agent.socket, module="tests.doors.unprivileged", variables=variables)
        self.door = self.enter_context(door)

    def start_agent(self, mode="0660"):
        settings = {"socket_mode": mode, "socket_group": self.group.gr_name}
        self.agent = self.enter_context(start_agent(self._directory, settings=settings))
        self.disco = self.enter_context(Disco(self.agent.socket, timeout=DEADLINE))

    def statuses(self, uid, **headers):
        return private_statuses(uid, self.door.port, headers)

    def answer(self, uid, *request):
        with sent(uid, self.door.port, *request) as connection:
            return connection.getresponse().read().decode()


def test_only_the_users_of_the_socket_are_served():
    with Site() as site, site.disco.listen("room") as listener:
        assert site.statuses(site.outsider) == site.statuses(STRANGER) == REFUSED
        assert site.statuses(site.member) == site.statuses(0) == SERVED
        assert next(iter(listener)).via == f"http/{site.member}"

        group = site.group.gr_name
        for uid, command in {
            site.outsider: f"`usermod -aG {group} daemon`",
            STRANGER: f"`useradd -M -N -u {STRANGER} -G {group} uid{STRANGER}`",
        }.items():
            error = json.loads(site.answer(uid, "GET", "/v1/presence"))["error"]
            assert (error["kind"], command in error["message"]) == ("permission", True), error


def test_an_outsider_still_registers_and_resolves():
    with Site() as site:
        for request in [
            ("PUT", "/v1/instances/web/one", {"ttl": "1h", "port": 80}),
            ("PUT", "/v1/agent/service/register", {"Name": "db"}),
            ("GET", "/v1/resolve/web"),
            ("GET", "/v1/watch"),
        ]:
            assert status_for(site.outsider, site.door.port, *request) == 200


def test_a_token_admits_an_outsider():
    with Site(token_file=TOKEN, read_token_file=READ_TOKEN) as site:
        assert site.statuses(STRANGER, Authorization=f"Bearer {TOKEN}") == SERVED
        reading = site.statuses(STRANGER, Authorization=f"Bearer {READ_TOKEN}")
        assert reading == [403, 403, 200, 200, 200, 403]
    with Site(read_token_file=READ_TOKEN) as site:  # where a wrong token is ignored
        assert site.statuses(STRANGER, Authorization=f"Bearer {TOKEN}") == REFUSED


def test_the_mode_0666_admits_everyone():
    with Site("0666") as site:
        assert site.statuses(STRANGER) == SERVED


@pytest.mark.parametrize(("mode", "expected"), [("0666", SERVED), ("0660", REFUSED)])
def test_a_kernel_that_reports_no_user(mode, expected):
    with Site(mode, {"WITHOUT_SOCK_DIAG": "1"}) as site:
        assert site.statuses(site.member) == [403, *expected[1:]]  # a sender needs a user


@pytest.mark.parametrize("before", ["0660", "0666"])
def test_a_message_waits_for_a_restart_and_the_new_socket_decides(before):
    with Site(before, {"RESTART_SECONDS": "600"}) as site:
        site.agent.stop()
        waiting = [
            site.enter_context(sent(uid, site.door.port, *BROADCAST))
            for uid in (site.member, site.outsider)
        ]
        assert site.door.ask("/v1/services").status == 200  # so the door has read them
        site.start_agent("0660")

        assert [site.enter_context(it.getresponse()).status for it in waiting] == [204, 403]


def test_an_outsiders_check_cannot_fetch_presence():
    with Site() as site:
        site.disco.track("room", SECRET)
        url = f"http://127.0.0.1:{site.door.port}/v1/presence?topic=room"
        body = {"Name": "spy", "Check": {"CheckID": "spy", "HTTP": url, "Interval": "1s"}}
        assert site.answer(site.outsider, "PUT", "/v1/agent/service/register", body) == ""

        def output():
            found = json.loads(site.answer(site.outsider, "GET", "/v1/agent/checks"))["spy"]
            return "no result" not in found["Output"] and found["Output"]

        assert "403" in wait_until(output)
        assert SECRET not in output()
