"""Who may use broadcasts and presence over HTTP, under the door's unit and with real accounts."""

import json
import re
import shutil

import pytest

from tests.agent.harness import AgentProcess
from tests.agent.users import OWNER, STRANGER
from tests.doors.door import HttpDoor
from tests.doors.other_users import BROADCAST, SERVED, private_statuses, status_for
from tests.lab import podman
from tests.lab.engine import SYSTEM_PATH
from tests.lab.installed import installed
from tests.lab.sickness import REMOTE, TEAM, sick_host
from tests.lab.waiting import until
from tests.manual.documents import MANUAL

pytestmark = pytest.mark.lab

DOOR, PLAIN_PROXY, GUIDES_PROXY = 8500, 8530, 8520
NGINX = """user proxied nogroup;
pid /run/nginx.pid;
events {{}}
http {{
    access_log off;
    client_body_temp_path /run/nginx-body; proxy_temp_path /run/nginx-proxy;
    fastcgi_temp_path /run/nginx-f; uwsgi_temp_path /run/nginx-u; scgi_temp_path /run/nginx-s;
    server {{ listen 127.0.0.1:8530; location / {{ proxy_pass http://127.0.0.1:8500; }} }}
    {}
}}
"""
BOX = """mkdir -p /run/box/etc; cd /run/box; for it in bin lib lib64; do ln -s usr/$it $it; done"""


def as_user(name):
    return ["runuser", "-u", name, "--"]


def ask(host, prefix, port, path, *flags):
    """Return the status and the body of a request by curl, which runs after `prefix`."""
    curl = ["curl", "-sS", "-w", "\n%{http_code}", f"127.0.0.1:{port}/v1/{path}", *flags]
    body, _, status = host.check(*prefix, *curl).strip().rpartition("\n")
    return int(status), body


def send(host, prefix, port=DOOR):
    return ask(host, prefix, port, "broadcast", "-d", json.dumps(BROADCAST[2]))


def repair(host, prefix, port=DOOR):
    """Require that a client is refused, and that the command in the error admits it at once."""
    status, body = send(host, prefix, port)
    assert (status, ask(host, prefix, port, "presence")[0]) == (403, 403)

    host.check("sh", "-c", re.search("`(.*)`", json.loads(body)["error"]["message"])[1])

    assert (send(host, prefix, port)[0], ask(host, prefix, port, "presence")[0]) == (204, 200)


def test_the_printed_command_admits_a_user():
    with installed() as host:
        host.check("systemctl", "start", "discoagent-http")
        assert send(host, as_user("app"))[0] == 204
        host.check("useradd", "worker")
        # The door cannot see a group that only the process has.
        in_unit = ["systemd-run", "-qP", "-pUser=worker", "-pSupplementaryGroups=discoagent"]
        repair(host, in_unit)


def test_behind_nginx():
    """The proxy of the migration guide admits nobody, even if its user is in the group."""
    if not shutil.which("nginx"):
        pytest.skip("missing: nginx")
    guide = (MANUAL / "consul.md").read_text(encoding="utf-8")
    server = re.search(r"(?s)```nginx\n(server \{\n +listen 127.0.0.1:8520.*?)```", guide)[1]
    with installed(tree={"/srv/nginx.conf": NGINX.format(server)}) as host:
        host.check("systemctl", "start", "discoagent-http")
        host.check("useradd", "proxied")
        host.check("systemd-run", "-pType=forking", "nginx", "-c/srv/nginx.conf", "-estderr")
        nobody = as_user("nobody")

        repair(host, nobody, PLAIN_PROXY)

        assert ask(host, nobody, GUIDES_PROXY, "catalog/services")[0] == 200
        assert send(host, nobody, GUIDES_PROXY)[0] == 403
        for path in ("presence", "%70resence", "listen?topic=room", "socket/websocket"):
            assert ask(host, nobody, GUIDES_PROXY, path, "-m5")[0] == 403


def test_a_container_whose_uid_has_no_account():
    if lacking := podman.missing():
        pytest.skip(f"missing: {', '.join(lacking)}")
    tree = {
        "/etc/containers/containers.conf": podman.CONTAINERS,
        "/etc/containers/storage.conf": podman.STORAGE.format("vfs"),
    }
    with installed(tree=tree) as host:
        host.check("systemctl", "start", "discoagent-http")
        host.check("sh", "-ec", BOX)
        boxed = ["env", "-i", f"PATH={SYSTEM_PATH}", "podman", "run", "--rm", "--network=host"]
        boxed += ["--cgroups=no-conmon", "--pids-limit=-1", "-v=/usr:/usr:ro", f"--user={STRANGER}"]

        repair(host, [*boxed, "--rootfs", "/run/box"])


def test_while_the_directory_of_users_hangs():
    """`local` is in the group by the files, and `remote` by the directory."""
    with sick_host() as host:
        for name, text in {
            "passwd": f"root:x:0:0::/:/bin/sh\nlocal:x:{OWNER}:{OWNER}::/:/bin/sh\n",
            "group": f"root:x:0:\nteam:x:{TEAM}:local\n",
        }.items():
            (host.directory / name).write_text(text)
            host.run("mount", "--bind", host.directory / name, f"/etc/{name}")
        flags = ["--bind", "127.0.0.1:0", "--set=socket_group=team"]
        with host.inside(AgentProcess)(host.directory, "a", flags) as agent:
            agent.wait_ready()
            options = {"module": "tests.doors.unprivileged", "variables": {"DOOR_GROUP": str(TEAM)}}
            with host.inside(HttpDoor)(agent.socket, **options) as door:
                with host.users_hang():
                    assert status_for(REMOTE, door.port, *BROADCAST) == 503
                    assert status_for(STRANGER, door.port, "GET", "/v1/services") == 200
                    assert private_statuses(OWNER, door.port) == SERVED

                until(lambda: private_statuses(REMOTE, door.port) == SERVED, "the directory")
