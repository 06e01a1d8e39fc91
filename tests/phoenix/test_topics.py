"""However the events of a topic arrive in bursts, its diffs lead a client to its state."""

import asyncio
import json

from hypothesis import example, given
from hypothesis import strategies as st

from discoagent.model.presence import TopicEvent
from discoagent.phoenix import frames
from discoagent.phoenix.topics import Topic
from tests.phoenix.sockets import Client

# "toggle": a meta leaves, or returns with its last ref. "own": it changes and keeps its ref.
STEPS = st.tuples(st.sampled_from("ab"), st.sampled_from(["toggle", "update", "own"]))


class Inbox(asyncio.Queue):
    send = asyncio.Queue.put_nowait


@given(st.lists(st.lists(STEPS, max_size=6), max_size=4))
@example([[("a", "toggle")], [("a", "toggle"), ("a", "toggle")]])
@example([[("a", "toggle")], [("a", "own")]])
def test_diffs_lead_to_the_state(bursts):
    topic, inbox = Topic(None, "t"), Inbox()
    inbox.send(frames.push("1", "t", "presence_state", topic.state()))
    topic.subscribers.add(inbox)
    last, present = {key: {"ref": key, "n": 0} for key in "ab"}, {}

    def event(key, step):
        before = present.pop(key, None)
        if before is None:
            present[key] = last[key]
        elif step != "toggle":
            ref, n = before["ref"], before["n"] + 1
            present[key] = last[key] = {"ref": f"{key}{n}" if step == "update" else ref, "n": n}
        kind = "added" if before is None else "updated" if key in present else "removed"
        return TopicEvent(kind, "", "t", key, present.get(key), before)

    async def shown():
        client = Client(None, inbox.get)
        while not inbox.empty():
            await client.read()
        return client.shown("t")

    for burst in bursts:
        topic.apply([event(*it) for it in burst])

    assert asyncio.run(shown()) == {key: [{"n": it["n"]}] for key, it in present.items()}
    assert {key: it["metas"][0]["phx_ref"] for key, it in json.loads(topic.state()).items()} == {
        key: it["ref"] for key, it in present.items()
    }
