"""A reload applies `listen` of the policy to the listeners that are in place."""

import asyncio
import os

import pytest

from discoagent import Disco, Refused
from discoagent.adapters.channels import station
from discoagent.adapters.phoenix import PresenceApp
from discoagent.aio import AsyncDisco
from tests.adapters.channels.layers import layer_at, member, numbered, rest  # noqa: F401
from tests.adapters.presence_app import authorize
from tests.agent.harness import NO_DOORS, scratch_directory, start_agent
from tests.agent.programs import hung_lookups
from tests.agent.users import OWNER
from tests.doors.door import HttpDoor
from tests.doors.presence import presence_socket
from tests.phoenix.sockets import connected, error
from tests.waiting import DEADLINE, until

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures

OWN_GROUP = f'"@{os.getegid()}"'


class Host:
    """An agent that trusts no user, so that its policy also applies to the test."""

    def __init__(self, agent, file):
        self.agent, self.socket, self._file = agent, agent.socket, file
        self.hang = file.with_name(f"{file.name}.hang")

    def reload(self, grants):
        self._file.write_text(f"[policy]\noperators = ['*']\nlisten = {{ {grants} }}\n")
        with Disco(self.socket, timeout=DEADLINE) as disco:
            result = disco.reload()
        assert not result["problems"]
        return result["warnings"]


@pytest.fixture
def host():
    with scratch_directory() as directory:
        file = directory / "agent.toml"
        file.write_text("[policy]\noperators = ['*']\n")
        with start_agent(
            directory,
            program=hung_lookups.__name__,
            arguments=["--config", str(file)],
            constants={
                "agent.broadcast.revocation.WAIT_SECONDS": DEADLINE,
                "agent.host.policy_names.LOOKUPS_SECONDS": DEADLINE,
                "system.accounts.WAIT_SECONDS": DEADLINE,
            },
        ) as agent:
            yield Host(agent, file)


async def test_only_the_forbidden_listeners_end(host):
    async with AsyncDisco(host.socket, timeout=DEADLINE) as disco:
        await disco.register("web", port=80)
        forbidden = [await disco.listen("shop:news"), await disco.listen("open", "shop:news")]
        others = {it: await disco.listen(it) for it in ("open", "ours")}

        host.reload(f'"shop:*" = ["{OWNER}"], ours = [{OWN_GROUP}]')
        for topic in ("shop:news", *others):
            await disco.broadcast(topic, "after")

        for listener in forbidden:
            with pytest.raises(Refused, match="may not listen on shop:news") as refused:
                await anext(listener)
            assert refused.value.kind == "policy"
        assert [(await anext(it)).event for it in others.values()] == ["after", "after"]
        assert len(await disco.list("web")) == 1
    host.agent.line(rf"ended a listener .*uid {os.geteuid()} may not listen on shop:news")


async def test_browsers_lose_only_the_forbidden_topics_until_the_policy_is_corrected(host):
    async with AsyncDisco(host.socket, timeout=DEADLINE) as disco:
        app = PresenceApp(authorize, disco=disco, broadcasts=True)
        async with connected(app) as tab:
            for topic in ("shop:idle", "shop:busy", "open"):
                await tab.join(topic)
            await disco.broadcast("shop:busy", "before")
            await tab.message()

            host.reload('"shop:*" = []')
            for topic in ("shop:idle", "shop:busy", "open"):
                await disco.broadcast(topic, "after")
            assert {tuple((await tab.read())[2:4]) for _ in range(3)} == {
                ("shop:idle", "phx_error"),
                ("shop:busy", "phx_error"),
                ("open", "after"),
            }
            assert await tab.ask("shop:idle", "phx_join") == error("policy")

            host.reload("")
            await tab.join("shop:idle")
            await disco.broadcast("shop:idle", "corrected")
            await tab.message()
            assert [event for event, _ in tab.messages()] == ["before", "after", "corrected"]


def test_a_mistyped_name_is_reported_until_it_is_corrected(host):
    def findings():
        return [it for it in map(str, host.agent.findings()) if "[policy]" in it]

    (warning,) = host.reload(f'"shop:*" = ["www-dta", "@stff"], open = ["*", "root", {OWNER}]')
    assert "names 'www-dta', '@stff', which" in warning
    with Disco(host.socket, timeout=DEADLINE) as disco, pytest.raises(Refused):
        disco.listen("shop:news")
    assert len(findings()) == 2

    assert not host.reload(f'"shop:*" = [{OWN_GROUP}]')
    assert not findings()


async def test_a_listener_stays_until_its_groups_can_be_looked_up():
    with scratch_directory() as directory:
        file = directory / "agent.toml"
        file.write_text("[policy]\noperators = ['*']\n")
        options = {"program": hung_lookups.__name__, "arguments": ["--config", str(file)]}
        with start_agent(directory, **options) as agent:
            host = Host(agent, file)
            async with AsyncDisco(host.socket, timeout=DEADLINE) as disco:
                nobodys, theirs, ours = [await disco.listen(it) for it in ("x", "theirs", "ours")]
                host.hang.touch()
                for _ in range(2):
                    host.reload(f'x = [], theirs = ["@theirs"], ours = ["@ours", {OWN_GROUP}]')

                with pytest.raises(Refused):
                    await anext(nobodys)
                await disco.broadcast("theirs", "meanwhile")
                assert (await anext(theirs)).event == "meanwhile"

                host.hang.unlink()
                with pytest.raises(Refused):
                    await anext(theirs)
                await disco.broadcast("ours", "after")
                assert (await anext(ours)).event == "after"


async def test_consumers_of_channels_recover_from_a_mistyped_policy(
    host, layer_at, monkeypatch, caplog
):
    monkeypatch.setattr(station, "REFUSED_RETRY_SECONDS", 0.05, raising=False)
    sender, layer = layer_at(host), layer_at(host)
    channel = await member(layer)
    consumer, worker = (asyncio.create_task(layer.receive(it)) for it in (channel, "jobs"))
    with Disco(host.socket, timeout=DEADLINE) as disco:

        def readers():
            return disco.presence(f"channels:{layer.prefix}:readers")

        await until(readers)
        host.reload('"channels:*" = ["ww-data"]')
        await until(lambda: not readers())
        assert "may not listen on channels:" in caplog.text
        with pytest.raises(Refused):
            await layer.new_channel()
        later_worker = asyncio.create_task(layer.receive("mails"))

        host.reload("")
        await until(lambda: readers().keys() == {"jobs", "mails"})

    await sender.group_send("room", numbered(1))
    await sender.send("jobs", numbered(2))
    await sender.send("mails", numbered(3))
    assert await asyncio.gather(consumer, worker, later_worker) == [*map(numbered, (1, 2, 3))]


@pytest.mark.root
async def test_the_door_ends_its_forbidden_channels_and_roots_listeners_stay():
    with scratch_directory() as directory:
        file = directory / "agent.toml"
        file.write_text("")
        settings, flags = {"socket_mode": "0666", **NO_DOORS}, ["--config", str(file)]
        with (
            start_agent(directory, settings=settings, arguments=flags) as agent,
            HttpDoor(agent.socket, module="tests.doors.unprivileged") as door,
            Disco(agent.socket, timeout=DEADLINE) as disco,
            disco.listen("room:1") as roots,
        ):
            async with presence_socket.connected(door) as tab:
                await tab.join("room:1", broadcasts=True)
                file.write_text('[policy]\nlisten = { "room:*" = [] }\n')
                disco.reload()

                assert (await tab.read())[2:4] == ["room:1", "phx_error"]
                refused = await tab.ask("room:1", "phx_join", {"broadcasts": True})
                assert "may not listen on room:1" in refused["response"]["reason"]
                disco.broadcast("room:1", "reserved")
                assert next(roots).event == "reserved"
