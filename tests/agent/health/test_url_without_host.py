"""A check's URL with a port and no host means `localhost`, as for `tcp` and as in Consul."""

import json

import pytest

from discoagent.agent.health import host_names
from discoagent.cli import main as discoctl
from discoagent.client import Disco
from discoagent.model.check import Check
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.health.servers import says, serving
from tests.agent.health.test_checker import output
from tests.agent.health.test_https import outcomes, shop
from tests.agent.local_world import ME, ROOT, STRANGER, in_world
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

ASKERS = {"user": ME, "container": STRANGER, "root in a container": ROOT}


@pytest.mark.quick
def test_the_request_names_localhost_and_has_the_password():
    requests = []

    async def record(reader, writer):
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    async def story(world):
        async with serving(record) as port:
            check = Check.http(f"http://ann:pw@:{port}/health", timeout=DEADLINE)
            world.ask("register", service="x", checks=[check.packed()], lifetime=["static"])

            assert await until(lambda: output(world, "x")) == "204 No Content"
            assert f"\r\nHost: localhost:{port}\r\n".encode() in requests[0]
            assert b"\r\nAuthorization: Basic YW5uOnB3\r\n" in requests[0]

    in_world(story)


@pytest.mark.parametrize("address", ["127.0.0.1", "255.255.255.255"])  # no packet leaves for either
@pytest.mark.parametrize("asker", ASKERS.values(), ids=ASKERS)
def test_it_has_the_permissions_of_localhost(asker, address, monkeypatch):
    monkeypatch.setattr(host_names, "addresses_of", {"localhost": [address]}.__getitem__)

    async def story(world):
        async with serving(says("200 OK")) as port:
            urls = (f"http://{host}:{port}/" for host in ("", "localhost"))
            checks = [Check.http(it, timeout=DEADLINE).packed() for it in urls]
            world.ask("register", asker, service="x", checks=checks, lifetime=["lease", 600_000])
            await until(lambda: output(world, "x", 0) and output(world, "x", 1))

            assert output(world, "x", 0) == output(world, "x", 1)
            assert (output(world, "x") == "200 OK") == (address == "127.0.0.1")

    in_world(story)


def test_every_way_to_register_with_https():
    with shop() as port, scratch_directory() as directory:
        url = f"https://:{port}/health"
        table = {"http": url, "interval": "1s", "timeout": "60s", "tls_skip_verify": True}
        (directory / "agent.toml").touch()
        (directory / "services.d").mkdir()
        definition = {"service": {"name": "definition", "check": table}}
        (directory / "services.d/a.json").write_text(json.dumps(definition))
        inline = ", ".join(f"{key} = {json.dumps(value)}" for key, value in table.items())
        text = f'[[service]]\nname = "file"\ncheck = [{{ {inline} }}]\n'
        (directory / "services.d/b.toml").write_text(text)
        with (
            start_agent(directory, arguments=["--config", str(directory / "agent.toml")]) as agent,
            Disco(agent.socket, timeout=DEADLINE) as disco,
            HttpDoor(agent.socket) as door,
        ):
            disco.register("library", check=Check.http(url, timeout="60s", tls_skip_verify=True))
            flag = f"--check={url},timeout=60s,tls_skip_verify=true"
            words = ["--socket", agent.socket, "register", "command", "--static", flag]
            assert discoctl.main(words, standalone_mode=False) == 0
            body = {"ttl": "1h", "checks": [table]}
            assert door.ask("/v1/instances/http/http", "PUT", body).status < 300
            body = {"Name": "consul", "Check": table}
            assert door.ask("/v1/agent/service/register", "PUT", body).status == 200

            for name in ("definition", "file", "library", "command", "http", "consul"):
                assert outcomes(disco, name) == [({"tls_skip_verify": True}, "200 OK")], name
