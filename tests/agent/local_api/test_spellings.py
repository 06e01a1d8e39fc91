"""`services` with `only`, which finds names in any letter case."""

import random

import pytest

from tests.agent.harness import Cluster

pytestmark = pytest.mark.thorough

NAMES = ("web", "Web", "WEB", "db", "Db", "other")


def test_it_equals_a_selection_from_all_services():
    chance, present = random.Random(1), {("Web", "1")}
    with Cluster("a") as cluster, cluster["a"].raw() as raw:
        raw.register("Web", id="1")  # before the first query
        for _ in range(100):
            only = chance.sample(NAMES[:5], chance.randint(1, 2))
            wanted, services = set(map(str.lower, only)), raw.ask("services")["services"]
            expected = [it for it in services if it[0].lower() in wanted]
            assert raw.ask("services", only=only)["services"] == expected

            service, instance = key = chance.choice(NAMES), chance.choice("12")
            if key in present:
                raw.ask("deregister", id=f"{service}/{instance}")
            else:
                raw.register(service, id=instance)
            present ^= {key}
        assert raw.refusal("services", only=["web"], dc="west").field == "only"
