"""The services at an address, as their instances come and go. No agent."""

from discoagent.doors.dns import reverse as module
from discoagent.doors.dns.hosts import packed
from discoagent.doors.dns.reverse import Reverse
from discoagent.model.instance import ServiceEvent
from tests.doors.dns.zones import instance


def test_a_name_stays_until_its_last_instance_at_the_address_ends(monkeypatch):
    monkeypatch.setattr(module, "BUCKETS", 1)
    reverse = Reverse()
    first, second = instance("db", "1", "10.0.0.1"), instance("db", "2", "10.0.0.1")
    for each in (first, instance("web", "1", "10.0.0.1"), instance("api", "1", "a00:1::"), second):
        reverse.apply(ServiceEvent("added", "", each))

    def names():
        found = (reverse.name(packed(it), "consul") for it in ("10.0.0.1", "10.0.0.2"))
        return [it and it.removesuffix(".service.dc1.consul") for it in found]

    assert names() == ["db", None]
    reverse.apply(ServiceEvent("removed", "", None, first))
    assert names() == ["db", None]
    reverse.apply(ServiceEvent("updated", "", instance("db", "2", "10.0.0.2"), second))
    assert names() == ["web", "db"]
