"""The largest entries that a user may register, and how much all of them together may take."""

import re
from typing import Any

import pytest

from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.registry import quotas
from discoagent.model.check import Check
from tests.agent.harness import AgentProcess, Raw
from tests.agent.local_world import STRANGER, World, in_world, refusal

LEASE = ["lease", 600_000]
VALUE_BYTES_MAX = 1_024
META = {f"key-{number:02}": "x" * VALUE_BYTES_MAX for number in range(15)}


def register_the_largest(asker: Raw, **more: Any) -> None:
    """Register an instance that is refused with one more byte."""

    def wanted(size: int) -> dict[str, Any]:
        return {"service": "web", "lifetime": LEASE, "meta": {**META, "last": "x" * size}, **more}

    refusal = str(asker.refusal("register", **wanted(VALUE_BYTES_MAX)))
    room = VALUE_BYTES_MAX + 16_384 - int(re.search(r"this one is (\d+)", refusal)[1])
    asker.refusal("register", **wanted(room + 1))
    asker.ask("register", **wanted(room))


def test_the_largest_becomes_critical(agent: AgentProcess, asker: Raw) -> None:
    """The states of its checks take more bytes then, and so does maintenance."""
    checks = [Check.ttl("1s").packed()]
    register_the_largest(asker, id="large", checks=checks)
    with agent.raw() as other:
        events = other.watch("web")
        events.present()
        asker.ask("ttl", id="large", word="pass")
        event = events.until(lambda it: it.instance is not None and it.instance.state == "critical")
    assert event.cause == "check"
    asker.ask("maint", on=True, id="large", reason="x" * 256)

    assert agent.status()["pid"] == agent.pid


def test_all_entries_of_one_user(monkeypatch: pytest.MonkeyPatch) -> None:
    """Their size is bounded; entries of another user and deregistered ones do not count."""
    monkeypatch.setattr(quotas, "ENTRIES_BYTES_PER_USER_MAX", 50_000)

    async def story(world: World) -> None:
        what = {"service": "web", "lifetime": LEASE}
        mine = ClientCredentials(STRANGER.uid + 1, 1, 0, in_container=True)
        for number in range(3):
            world.ask("register", mine, id=f"{number}", meta=META, **what)
        world.ask("register", mine, id="small", **what)

        error = refusal(world, "register", mine, id="3", meta=META, **what)
        assert f"the entries of uid {mine.uid} on this node" in error.message
        assert refusal(world, "update", mine, id="small", set=META).message == error.message
        track = {"topic": "t", "key": "k", "lifetime": LEASE, "meta": META}
        assert refusal(world, "track", mine, **track).field == "meta"
        world.ask("register", STRANGER, id="3", meta=META, **what)
        world.ask("deregister", mine, id="0")
        world.ask("update", mine, id="small", set=META)
        world.ask("update", mine, id="small", unset=list(META))

    in_world(story)
