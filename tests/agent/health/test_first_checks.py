"""Checks that run before an instance is registered again, because its last state was lost."""

import socket
from collections.abc import Callable
from pathlib import Path
from typing import Any

from discoagent.agent.local_api.operations import RegisterCall, parse_call
from discoagent.core.entry import Kind
from discoagent.errors import DiscoError
from discoagent.model.check import Check
from tests.agent.health.test_checker import details, number, states, tcp
from tests.agent.local_world import ME, World, a_process, end, in_world
from tests.waiting import until

FORMER = {"ref": [4_000, 1], "registered_ms": 1, "updated_ms": 1}
STATIC = {"lifetime": ["static"]}
KEY = (Kind.SERVICE, "web", "x")


class Again:
    """A registration that is repeated, as the local API executes it."""

    def __init__(self, world: World, **arguments: Any) -> None:
        call = parse_call("register", {"service": "web", "id": "x", **FORMER, **arguments})
        assert isinstance(call, RegisterCall)
        self.error: DiscoError | None = None
        self._world = world
        self._call = call
        self.waited = world.instances.defer_until_checked(call, ME, self._make)
        if not self.waited:
            self._make()

    def _make(self) -> None:
        try:
            self._world.instances.register(self._call, ME)
        except DiscoError as error:
            self.error = error


def unsettled(story: Callable[[World], Any], **options: Any) -> None:
    """Run a story in an incarnation that is not settled yet."""
    in_world(story, settled=False, **options)


def test_a_passing_instance_is_registered_as_passing() -> None:
    """Once; then the checks continue."""

    async def story(world: World) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            assert Again(world, checks=[tcp(number(listener))], **STATIC).waited
            assert world.events == []
            await world.event(1)
        await world.event(2)

        assert world.story() == [("added", "registered"), ("updated", "check")]
        assert states(world) == ["passing", "critical"]

    unsettled(story)


def test_one_that_fails_is_pending() -> None:
    """It starts like a new one; two equal registrations meanwhile make one instance."""

    async def story(world: World) -> None:
        both = [Again(world, checks=[tcp(1)], **STATIC) for _ in range(2)]
        await world.event(1)

        assert [it.error for it in both] == [None, None]
        assert states(world) == ["pending"]
        assert details(world, "x")[0]["failures"] == 1

    unsettled(story)


def test_until_the_incarnation_is_settled() -> None:
    """Afterwards no peer holds the former entries any more."""

    async def story(world: World) -> None:
        hangs = Check.exec(["sleep", "600"], timeout=60).packed()
        assert Again(world, checks=[hangs], **STATIC).waited
        world.instances.settle()

        assert states(world) == ["pending"]
        world.instances.settle()
        assert len(world.events) == 1

    unsettled(story)


def test_its_process_ends_meanwhile() -> None:
    """Nothing is made, and nothing is checked on."""

    async def story(world: World) -> None:
        hangs = Check.exec(["sleep", "600"], timeout=60).packed()
        with a_process() as process:
            again = Again(world, checks=[hangs], lifetime=["process", process.pid])
            end(process)
            world.instances.settle()

        assert again.error is not None
        assert again.error.kind == "none"
        assert world.events == []
        assert world.registry.checking.current(KEY) == ()

    unsettled(story)


def test_another_owner_is_quicker() -> None:
    """At another port it starts as pending, whatever the first owner's checks found. The first
    owner gets a conflict.
    """

    async def story(world: World) -> None:
        hangs = Check.exec(["sleep", "600"], timeout=60).packed()
        with socket.create_server(("127.0.0.1", 0)) as listener, a_process() as process:
            here = {"address": "127.0.0.1", "port": number(listener)}
            lifetime = ["process", process.pid]
            again = Again(world, checks=[tcp(), hangs], lifetime=lifetime, **here)
            await until(lambda: found_first(world) == "passing")
            there = {**here, "port": 1}
            world.ask("register", service="web", id="x", checks=[tcp()], **there, **STATIC)
            world.instances.settle()

        assert states(world) == ["pending"]
        assert again.error is not None
        assert again.error.code == 6

    unsettled(story)


def found_first(world: World) -> str:
    """Return the state of the first check of what is not there yet."""
    return str(world.registry.checking.current(KEY)[0]["state"])


def test_one_that_is_too_large(tmp_path: Path) -> None:
    """Is refused before anything is asked, as ever."""

    async def story(world: World) -> None:
        meta = ", ".join(f"k{n} = '{'x' * 1_000}'" for n in range(20))
        text = (
            f"[[service]]\nname = 'web'\nmeta = {{ {meta} }}\ncheck = {{ tcp = '127.0.0.1:1' }}\n"
        )
        (tmp_path / "a.toml").write_text(text)
        (problem,) = world.registry.services.apply().problems
        assert "16384" in problem.message
        world.instances.settle()
        assert world.events == []
        assert world.registry.checking.current((Kind.SERVICE, "web", "web")) == ()

    unsettled(story, services_dir=str(tmp_path))


def test_registrations_that_do_not_wait() -> None:
    """New ones, ones without checks, and ones whose only check is a report of the owner."""

    async def story(world: World) -> None:
        assert not Again(world, id="a", **STATIC).waited
        assert not Again(world, id="b", checks=[Check.ttl("1h").packed()], **STATIC).waited
        assert not Again(world, id="c", checks=[tcp(1)], ref=None, **STATIC).waited
        assert not Again(world, id="c", checks=[tcp(1)], **STATIC).waited  # it is there
        assert [kind for kind, _ in world.story()] == ["added"] * 3

    unsettled(story)
    in_world(settled)


async def settled(world: World) -> None:
    """In a settled incarnation no registration waits."""
    assert not Again(world, checks=[tcp(1)], **STATIC).waited


def test_service_files(tmp_path: Path) -> None:
    """Likewise, at the start; a reload does not wait for it."""

    async def story(world: World) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            text = "[[service]]\nname = 'web'\nid = '{}'\ncheck = {{ tcp = '127.0.0.1:{}' }}\n"
            (tmp_path / "a.toml").write_text(text.format("a", number(listener)))
            world.registry.services.apply()
            assert world.events == []
            await until(lambda: world.events)
            assert states(world) == ["passing"]
            (tmp_path / "b.toml").write_text(text.format("b", number(listener)))
            world.registry.services.apply()
            (tmp_path / "b.toml").unlink()
            world.registry.services.apply()

        assert world.story() == [
            ("added", "reload"),
            ("added", "reload"),
            ("removed", "reload"),
        ]

    unsettled(story, services_dir=str(tmp_path))


def test_a_registration_without_checks_ends_the_first_checks_of_its_id() -> None:
    async def story(world: World) -> None:
        assert Again(world, checks=[tcp(1)]).waited

        world.ask("register", service="web", id="x")

        assert world.registry.checking.current(KEY) == ()

    unsettled(story)
