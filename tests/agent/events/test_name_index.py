"""The index by name leaves every answer as it is, and spares the events of other names."""

import random

import pytest

from discoagent.agent.events import event_log, log_reader, name_index
from tests.agent.traffic.ruled import Site
from tests.agent.virtual.agents import virtual_hosts

pytestmark = pytest.mark.thorough

QUESTIONS = [{"id": "rare"}, {"id": "s1/i1"}, {"id": "s2/i0@a"}, {"service": "s0"}]


@pytest.mark.parametrize("in_memory", [7, 1_000])
def test_the_answers_are_those_of_a_whole_search(monkeypatch, in_memory):
    monkeypatch.setattr(name_index, "BLOCK_EVENTS", 3)
    monkeypatch.setattr(name_index, "BLOCKS_KEPT", 25)
    monkeypatch.setattr(event_log, "EVENTS_KEPT", in_memory)
    examined, concerns, chance = [], log_reader._concerns, random.Random(1)
    monkeypatch.setattr(log_reader, "_concerns", lambda *it: examined.append(it) or concerns(*it))
    with virtual_hosts(monkeypatch) as hosts:
        site = Site(hosts)
        agent = site.add("a")
        site.wait(5.0)
        for port in range(1, 91):
            service, name = f"s{chance.randrange(3)}", f"i{chance.randrange(3)}"
            site.register("a", service, id="rare" if port == 50 else name, port=port)
            if port % 7 == 0:
                agent.ask("track", topic="room", key="s0", lifetime=["static"])
                site.wait(0.5)
        site.wait(1.0)

        indexed = [agent.rows("history", **it) for it in QUESTIONS]
        examined.clear()
        agent.rows("history", id="rare")
        with_index = len(examined)
        monkeypatch.setattr(log_reader, "ranges_with", lambda _, __, *whole: [whole])

        assert all(indexed)
        assert indexed == [agent.rows("history", **it) for it in QUESTIONS]
        assert with_index < 50  # of 102, in two searches
