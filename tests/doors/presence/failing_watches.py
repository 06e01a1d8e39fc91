"""The HTTP door, whose watch of a topic fails at the first meta."""

from discoagent.doors.http.__main__ import main
from discoagent.errors import Refused
from discoagent.phoenix.topics import Topic

apply = Topic.apply


def apply_or_fail(topic, events):
    if any(it.kind == "added" for it in events):
        raise Refused("no more")
    return apply(topic, events)


if __name__ == "__main__":
    Topic.apply = apply_or_fail
    main()
