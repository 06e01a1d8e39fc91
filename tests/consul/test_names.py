"""Consul's names and ids in our alphabet."""

import pytest

from discoagent.consul import names
from discoagent.core.names import is_name

FOREIGN = ["Order API", "Order:API", "Order#API", "größe", "x" * 129, "x" * 130, "\ud800"]


@pytest.mark.parametrize("ours", [names.service_name, names.instance_id])
def test_any_text_gets_a_name_of_its_own(ours):
    made = {ours(text) for text in FOREIGN}

    assert len(made) == len(FOREIGN)
    assert all(map(is_name, made))
    assert ours("Web_1.a-b") == "Web_1.a-b"


def test_case_counts_in_ids_but_not_in_names():
    assert names.service_name("Order API").lower() == names.service_name("order api").lower()
    assert names.instance_id("Order API").lower() != names.instance_id("order api").lower()


def test_an_id_is_that_of_the_releases():
    assert names.instance_id("web:80") == "web_80-630bb7ee08dd"
