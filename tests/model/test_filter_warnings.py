"""What the parser tells about a valid filter."""

import pytest

from discoagent.model.filters import parse


@pytest.mark.parametrize(
    ("comparison", "result", "advice"),
    [
        ('tags != "v2"', "true", '"v2" not in tags'),
        ("'v2' == tags", "false", "'v2' in tags"),
        ("tags > 2", "false", "2 in tags"),
        ('tags in ["v3", "v1"]', "false", '"v3" in tags'),
        ('tags not in ["v2"]', "true", '"v2" not in tags'),
        ('tags in "v3"', "false", '"v3" in tags'),
        ('["v3"] in tags', "false", '"v3" in tags'),
        ("tags in []", "false", '"v2" in tags'),
        ('service == ["web", "db"]', "false", 'service in ["web", "db"]'),
        ("port != [80]", "true", "port not in [80]"),
        ('meta == "zone"', "false", '"zone" in meta'),
        ('checks == "http"', "false", "`state` or `reason`"),
        ('"critical" in checks', "false", "`state` or `reason`"),
        ('port != "http"', "true", "no number"),
    ],
)
def test_a_comparison_that_cannot_depend_on_the_data(comparison, result, advice):
    warning = parse(f"port > 1 and ({comparison} or port < 1)").warning

    assert warning.startswith(f"filter: `{comparison}` is always {result}")
    assert advice in warning.partition(" is always ")[2]


@pytest.mark.parametrize(
    "expression",
    [
        'tags == ["v2"]',
        "tags != []",
        "tags == null",
        '"v2" in tags',
        "meta.n > 5",
        "id in meta",
        'port == "80"',
        "checks != []",
    ],
)
def test_no_warning(expression):
    assert parse(expression).warning is None


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ('state == "critical"', True),
        ('"passing" != state and port == 1', True),
        ('not state == "passing"', True),
        ('state in ["warning", "pending"]', True),
        ('"crit" in state', True),
        ("state == meta.state", True),
        ('state == "warning" or state == "maint"', True),
        ('state == "warning" or port == 1', False),
        ('not state != "warning"', False),
        ('state != "passing" and state in ["passing", "warning"]', False),
        ('not meta.state == "critical"', False),
    ],
)
def test_whether_it_asks_for_unusable_states(expression, expected):
    assert parse(expression).asks_for_unusable is expected
