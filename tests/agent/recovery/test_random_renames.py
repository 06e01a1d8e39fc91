"""Random reboots, renames, requests and failed writes on a real store, against a model."""

from collections import defaultdict
from copy import deepcopy

import pytest

from tests.agent.recovery.starts import NAMES, NODE, Host, found_by, random_starts, value_of
from tests.soak import in_soak

STARTS = 40


class Name:
    """What a node name has. Unlike the store, it knows the number of the start of each change."""

    def __init__(self):
        self.ports = {}  # by id and ref; None after its end
        self.reasons = {}  # of maintenance, by id; None after its end
        self.changed = defaultdict(int)  # by the keys of both
        self.deregistered = set()

    def registration(self, id_):
        return next((it for it, port in self.ports.items() if it[0] == id_ and port), None)

    def listing(self):
        found = {id_: [it, self.reasons.get(id_)] for (id_, _), it in self.ports.items() if it}
        return found | ({NODE: self.reasons[NODE]} if self.reasons.get(NODE) else {})

    def request(self, verb, id_, value):
        present = self.registration(id_)
        if verb == "register":
            self.ports[present or (id_, value)] = value
        elif verb in ("maint", "resume") and (present or id_ == NODE):
            self.reasons[id_] = str(value) if verb == "maint" else None
        elif present:
            self.ports[present] = self.reasons[id_] = None
            self.deregistered |= {present} if verb == "deregister" else set()

    def note_changes(self, before, number):
        for now, then in ((self.ports, before.ports), (self.reasons, before.reasons)):
            self.changed.update({key: number for key in now if now[key] != then.get(key)})

    def inherit(self, former, number):
        own = deepcopy(self)
        self.deregistered |= former.deregistered
        for key, at in former.changed.items():
            if at >= own.changed[key]:
                self.changed[key] = at
                table = "ports" if isinstance(key, tuple) else "reasons"
                getattr(self, table)[key] = getattr(former, table).get(key)
        merged = deepcopy(self)
        self.ports.update(dict.fromkeys(self.deregistered))
        for id_ in {id_ for id_, _ in self.ports}:
            holders = [it for it in (former, own) if self.ports.get(it.registration(id_))]
            latest = max(holders, key=lambda it: it.changed[id_], default=None)
            self.reasons[id_] = latest and latest.reasons.get(id_)
            lasting = {it.registration(id_) for it in holders}
            winner = max(lasting, key=self.changed.get, default=None)
            for lost in lasting - {winner}:
                self.ports[lost] = merged.ports[lost] = None
                self.changed[lost] = self.changed[winner]
        self.note_changes(merged, number)


def note_request(acknowledged, names, name, verb, id_):
    """Keep the port of the latest registration of each id, unless that has ended under any name."""
    registration = name.registration(id_)
    if verb == "register" and not any(registration in it.deregistered for it in names.values()):
        acknowledged[id_] = name.ports[registration]
    elif verb not in ("maint", "resume"):
        acknowledged.pop(id_, None)


@pytest.mark.parametrize("seed", [0, *map(in_soak, range(1, 500))])
def test_each_name_has_what_the_model_has(tmp_path, seed):
    """There the latest registration of each id is listed, or belongs to a name that is aside."""
    host, names = Host(tmp_path / "state"), defaultdict(Name)
    last, written_in, acknowledged = None, {}, {}
    starts = list(random_starts(seed, STARTS))
    for number, start in enumerate(starts, 1):
        name = names[start.name]
        if start.name != last:
            if start.is_host_name and written_in.get(last) == start.boot:
                name.inherit(names[last], number)
                written_in[start.name] = start.boot
            last, before = start.name, deepcopy(name)

        assert host.play(start) == name.listing(), starts[:number]

        for id_, port in acknowledged.items():
            assert any(it.listing().get(id_, [None])[0] == port for it in names.values())
        for place, request in enumerate(start.requests):
            name.request(*request, value_of(number, place))
            note_request(acknowledged, names, name, *request)
        name.changed = before.changed.copy()
        name.note_changes(before, number)
        if start.fault != "full":
            written_in[start.name] = start.boot

    for each in NAMES:
        assert found_by(host.directory, each) == names[each].listing(), starts
