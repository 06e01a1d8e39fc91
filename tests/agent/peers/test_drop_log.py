"""Counters of dropped messages and nodes become troubles."""

import re
from collections import Counter

from discoagent.agent.peers.drop_log import DROP_KINDS, DropLog
from discoagent.core.limits import DEFAULT_BUDGETS
from discoagent.system import troubles
from tests.house.project import PACKAGE


def test_a_counter_is_a_trouble_while_it_grows(caplog):
    counters, now = Counter({("dealer", "full"): 9, "digest-asked": 9}), 0.0
    log = DropLog([counters], DEFAULT_BUDGETS, lambda: now)

    def shown():
        return [it.times for it in troubles.current() if "limits.node_messages" in it.text]

    for _ in range(3):
        counters["router", "rate"] += 100
        log.report()
    assert shown() == [300]

    now += troubles.CURRENT_SECONDS
    log.report()

    assert shown() == []
    (line,) = caplog.messages
    assert f"more than {DEFAULT_BUDGETS.node_messages} messages a second" in line
    assert line.endswith(" (100 times)")


def test_each_trouble_has_its_line_and_documented_counters(caplog):
    names = [name for drop in DROP_KINDS for name in drop.counter_keys]
    log = DropLog([Counter(names)], DEFAULT_BUDGETS, lambda: 0.0)

    log.report()
    log.close()

    assert len(caplog.messages) == len(DROP_KINDS)
    documented = re.findall(
        r"(?m)^\| `([a-z-]+)` \|", (PACKAGE / "manual/reference.md").read_text()
    )
    assert {name if isinstance(name, str) else name[1] for name in names} <= set(documented)
