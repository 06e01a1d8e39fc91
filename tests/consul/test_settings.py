"""The warnings about settings of Consul that clients depend on."""

import json
import re

import pytest

from discoagent.cli.commands.manual.pages import read
from discoagent.consul import files
from discoagent.consul.settings import REPLACEMENTS


def warned(text):
    return [it.text.partition(":")[0] for it in files.read(text, is_hcl=True)[1]]


@pytest.mark.parametrize(
    ("text", "keys"),
    [
        ('watches { type = "nodes" } watches { type = "checks" }', ["watches"]),
        ('Domain = "a" domain = "b" alt_domain = "consul"', ["domain", "alt_domain"]),
        ('dns_config { allow_stale = true service_ttl { "*" = "5s" } }', ["dns_config"]),
        ('domain = "Consul." alt_domain = "" recursors = [] node_meta {} server = true', []),
        ('dns_config { only_passing = false allow_stale = true max_stale = "87600h" }', []),
        ('dns_config { service_ttl { "*" = "0s" } } dns_config { soa { retry = 600 } }', []),
    ],
)
def test_one_warning_unless_it_is_empty_or_the_default(text, keys):
    assert warned(text) == keys


@pytest.mark.parametrize("value", [None, "", [], {}, 0, 7, True, "x", [[1]], {"a": [{"b": 1e999}]}])
def test_no_value_makes_a_file_invalid(value):
    text = json.dumps(dict.fromkeys(REPLACEMENTS, value))

    assert warned(text) == ([*REPLACEMENTS] if value else [])


def test_the_guide_has_the_same_settings():
    section = read("consul").partition("### Consul's settings")[2].partition("\n#")[0]
    cells = re.findall(r"^\| (`.*?) \|", section, re.MULTILINE)

    assert re.findall(r"\w+", " ".join(cells)) == [*REPLACEMENTS]
