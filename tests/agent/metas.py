"""Fills a topic of a real agent quickly."""

from itertools import islice

from discoagent.model.presence import Tracked


def track_many(raw, topic, keys, **arguments):
    """Track the keys in a pipeline, and return their metas."""
    keys, metas = iter(keys), []
    while batch := list(islice(keys, 500)):
        numbers = [raw.send("track", topic=topic, key=it, **arguments) for it in batch]
        metas += [Tracked.from_row(raw.answer_to(it)[2]["row"]) for it in numbers]
    return metas
