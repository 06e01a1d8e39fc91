"""The kept texts of `sd prometheus --file`."""

import random
from dataclasses import replace
from types import SimpleNamespace

from discoagent.cli.output import dump
from discoagent.cli.targets import WatchedTargets
from discoagent.client.prometheus import targets
from discoagent.model.instance import Member
from tests.client.test_choice import WEB


def test_they_equal_new_ones_under_random_changes():
    chance, watched, present, labels = random.Random(1), WatchedTargets(), {}, {}
    for _ in range(300):
        key = chance.choice(("web", "db")), chance.choice("12"), chance.choice("ab")
        before = present.pop(key, None)
        if before is None or chance.random() < 0.5:
            fields = dict(zip(("service", "id", "node"), key, strict=True))
            port, meta = chance.choice((None, 1, 2)), {"k": chance.choice("é\u202e")}
            present[key] = replace(WEB, port=port, meta=meta, **fields)
        watched.apply(SimpleNamespace(kind="updated", instance=present.get(key), before=before))
        if chance.random() < 0.1:
            labels = chance.choice(({}, {"zone": "1"}, {"zone": "2"}))
        if chance.random() < 0.5:
            members = [Member("a", 1, "", "alive", 0, 0, 1, "", labels)]
            expected = targets([it for _, it in sorted(present.items())], members)

            assert watched.text(members).decode() == dump(expected, indent=2) + "\n"
