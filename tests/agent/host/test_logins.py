"""The cache of login names."""

import asyncio
from contextlib import closing

from discoagent.agent.host import logins


async def test_names_stay_until_the_cache_is_full(monkeypatch):
    monkeypatch.setattr(logins, "USERS_KEPT", 2)
    monkeypatch.setattr(logins, "_name_of", lambda uid: f"user{uid}")
    with closing(logins.Logins(asyncio.get_running_loop())) as cache:
        for uid in (1, 2):
            await cache.prepare(uid)
        assert [cache.name(it) for it in (0, 1, 2)] == ["root", "user1", "user2"]

        await cache.prepare(3)

        assert [cache.name(it) for it in (0, 3, 1)] == ["root", "user3", "uid 1"]
