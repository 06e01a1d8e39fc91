"""A topic without an agent, with subscribers that check its diffs."""

import asyncio
import json

from hypothesis import strategies as st

from discoagent.model.presence import TopicEvent
from discoagent.phoenix.topics import Topic
from tests.loop_time import standard_loop

SMALL, LARGE = 50, 51
# "toggle": a meta leaves, or returns with its last ref. "edit": it changes and keeps its ref.
CHANGES = st.tuples(
    st.sampled_from(["a", "a2", "b"]), st.sampled_from(["toggle", "update", "edit"])
)
ACTIONS = st.sampled_from(["subscribe", "wait", "hold", "release", "send_arrivals"])
TOGGLE, UPDATE, EDIT = (("a", it) for it in ("toggle", "update", "edit"))


def by_ref(presences):
    return {it["phx_ref"]: it for each in presences.values() for it in each["metas"]}


class Viewer:
    """A subscriber that applies diffs, and rejects any that does not fit its list."""

    def __init__(self, topic):
        self.diffs = []
        self.shown = {ref: it["n"] for ref, it in by_ref(json.loads(topic.subscribe(self))).items()}

    def send(self, frame):
        joins, leaves = (by_ref(json.loads(frame)[4][it]) for it in ("joins", "leaves"))
        assert joins or leaves
        assert not joins.keys() & leaves.keys()
        for ref, meta in joins.items():
            assert self.shown.get(ref) != meta["n"]
            assert "phx_ref_prev" not in meta or meta["phx_ref_prev"] in leaves
            self.shown[ref] = meta["n"]
        for ref in leaves:
            del self.shown[ref]
        self.diffs.append((joins, leaves))


class Room:
    """A topic with viewers. It stops the loop's clock, which only `wait` advances."""

    def __init__(self, size, grace=0):
        self.topic = Topic(None, "t", grace=grace)
        self.viewers = [Viewer(self.topic) for _ in range(size)]
        self.first = self.viewers[0]
        self.present, self._last = {}, {}
        loop = standard_loop()
        self._now = loop.time()
        loop.time = lambda: self._now

    async def wait(self, seconds=1):
        self._now += seconds
        for _ in range(4):  # for due timers, and those that they start
            await asyncio.sleep(0)

    def change(self, *changes, **fields):
        self.topic.apply([self._event(*it, fields) for it in changes])

    def _event(self, name, step, fields):
        before = self.present.pop(name, None)
        if before is None:
            self.present[name] = self._last.setdefault(name, {"ref": name, "n": 0, **fields})
        elif step != "toggle":
            n = before["n"] + 1
            ref = f"{name}.{n}" if step == "update" else before["ref"]
            self.present[name] = self._last[name] = {"ref": ref, "n": n}
        kind = "added" if before is None else "updated" if name in self.present else "removed"
        return TopicEvent(kind, "", "t", name[0], self.present.get(name), before)

    def expected(self):
        return {it["ref"]: it["n"] for it in self.present.values()}
