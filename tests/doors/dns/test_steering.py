"""The answers of the DNS door under traffic rules."""

import pytest

from discoagent.model.instance import Body, Instance, Ruling, row_of
from discoagent.model.rows import BODY
from tests.doors.dns.zones import asked, instance, responder, summary, zone_of


def weighted(tag, port, *, ruled=None, own=None, **options):
    row = row_of(instance("shop", tag, "10.0.0.1", port, tags=(tag,), **options))
    extras = {"weights": {"passing": own, "warning": 1}} if own else {}
    body = Body.unpack(row[BODY])._replace(extras=extras, ruling=Ruling(weight=ruled))
    return Instance.from_row((*row[:BODY], body.pack()))


def weights(instances, name="shop"):
    answer = asked(responder(zone_of(*instances)), f"{name}.service.consul", "SRV")
    return [it.weight for it in sorted(answer.answer[0], key=lambda it: it.port)]


@pytest.mark.parametrize(("heavy", "expected"), [(19, [4_864, 256]), (1_000, [65_000, 65])])
def test_all_names_of_a_weighted_service_share_one_factor(heavy, expected):
    both = [weighted("blue", 1, ruled=heavy), weighted("green", 2)]

    assert weights(both) == expected
    assert weights(both, "blue.shop") + weights(both, "green.shop") == expected


def test_an_unusable_instance_does_not_lower_the_factor():
    out = weighted("red", 3, own=65_535, state="critical")

    assert weights([weighted("blue", 1, ruled=19), weighted("green", 2), out]) == [4_864, 256]


def test_without_a_rule_the_weights_are_the_registered_ones():
    both = [weighted("blue", 1, own=19), weighted("green", 2, meta={"own_weights": ""})]

    assert weights(both) == [19, 1]


@pytest.mark.parametrize(
    ("name", "code"),
    [
        ("_shop._green.service", "NXDOMAIN"),
        ("_shop._green.service.dc1", "NXDOMAIN"),
        ("_shop._blue.service", "NOERROR"),
        ("green.shop.service", "NOERROR"),
        ("_green.service", "NOERROR"),  # a resolver would deny all names below an NXDOMAIN
        ("_tcp.service", "NOERROR"),
    ],
)
def test_only_an_rfc_2782_name_is_denied_without_a_usable_instance(name, code):
    both = weighted("blue", 1), weighted("green", 2, state="maint")
    door = responder(zone_of(*both, datacenter="dc1"))

    for _ in ("computed", "cached"):
        assert summary(asked(door, f"{name}.consul", "SRV"))[0] == code
