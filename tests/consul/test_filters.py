"""Consul's filter language. The expected rows are those that Consul selects."""

import importlib.util
import sys

import pytest
from hypothesis import given
from hypothesis import strategies as st

from discoagent.consul.filters import MapOf, parse
from discoagent.errors import InvalidRequest

SERVICE = {"ID": str, "Kind": str, "Port": int, "Tags": [str], "Meta": MapOf(str)}
SERVICE |= {"EnableTagOverride": bool, "TaggedAddresses": MapOf({"Port": int})}
SERVICE |= {"Connect": {"Native": bool}}
SHAPE = {"Service": SERVICE, "Checks": [{"Status": str, "ServiceTags": [str]}]}
NODE_CHECK = {"Status": "passing", "ServiceTags": []}
ROWS = [
    {
        "Service": {
            "ID": "a",
            "Port": 80,
            "Tags": ["v1", "x y"],
            "Meta": {"env": "prod", "a-b": "1", "e": ""},
            "EnableTagOverride": True,
            "TaggedAddresses": {"wan": {"Port": 80}},
        },
        "Checks": [NODE_CHECK, {"Status": "critical", "ServiceTags": ["v1", "x y"]}],
    },
    {
        "Service": {"ID": "b", "Port": 81, "Tags": ["v2"], "Meta": {"env": "dev"}},
        "Checks": [NODE_CHECK],
    },
    {"Service": {"ID": "c", "Port": 0, "Tags": [], "Meta": None}, "Checks": [NODE_CHECK]},
]
AS_IN_CONSUL = {
    "": "abc",
    "Service.Port == 80": "a",
    'Service.Port == "80"': "a",
    "Service.Port == `0x50`": "a",
    'Service.Port == "0120"': "a",
    "Service.Port == -1": "",
    "Service.EnableTagOverride == true": "a",
    "Service.EnableTagOverride != 1": "bc",
    "Checks.Status == critical": "a",
    "Checks.Status != critical": "abc",
    "Checks.Status != passing": "a",
    "not Checks.Status == critical": "bc",
    "pass not in Checks.Status": "a",
    "Checks.Status not matches pass": "a",
    "v1 in Checks.ServiceTags": "a",
    "v1 not in Checks.ServiceTags": "abc",
    "Checks is not empty": "abc",
    "v in Service.Tags": "",
    '"x y" in Service.Tags': "a",
    "not in Service.Tags": "",
    "Service.Tags not contains v1": "bc",
    "Service.Tags is empty": "c",
    "Service.Meta is empty": "c",
    "env in Service.Meta": "ab",
    "Service.Meta.env != prod": "bc",
    'Service.Meta.env == ""': "",
    'Service.Meta.e == ""': "a",
    "pro in Service.Meta.env": "a",
    "pro not in Service.Meta.env": "bc",
    'Service.Meta.env not matches "ro"': "bc",
    "Service.Meta[ `a-b` ] == 1": "a",
    'Service["Meta"].env == prod': "a",
    "Service.ID == a.b": "",
    "Service.ID != and": "abc",
    r'Service.ID=="\x61" and Service.ID == "\141" and Service.ID == "\u0061"': "a",
    r"Service.ID matches `^\pL$`": "abc",
    "Service.TaggedAddresses.wan.Port != 80": "bc",
    'Service.Kind == ""': "abc",
    "Service.Connect.Native == false": "abc",
    "not not Service.ID == a": "a",
    "Service.ID == a or Service.ID == b and Service.Port == 1": "a",
    "(Service.ID == a or Service.ID == b) and Service.Port == 81": "b",
}
# Consul 1.7 refuses `is empty` for a text, and lets a missing key match every pattern.
BEYOND_CONSUL = {
    "Service.Meta.env is empty": "c",
    "Service.Meta.e is not empty": "",
    "Service.Meta.env matches ro": "a",
}
MISTAKES = {
    "service.id == a": "column 1: the selector 'service.id' has no 'service'; there are Service, C",
    "Service.Tags.x == 1": "has no 'x'",
    "Service.Meta.env.x == 1": "has no 'x'",
    "Service.Port == abc": "is a whole number, not 'abc'",
    "Service.Port == 80.0": "is a whole number",
    "Service.Port == 080": "cannot read '080'",
    "Service.Port is empty": "takes only == and !=",
    "Service.EnableTagOverride == yes": "is true or false",
    "Service.Tags == v1": "takes only in, contains and is empty",
    "a in Checks": "has parts",
    "Service.Meta.a-b == 1": "column 15: cannot read '-b == 1'; put a value in",
    "Service.Meta[a] == 1": "expected a key",
    '"a" == Service.ID': "expected a selector",
    r'Service.ID matches "\d"': "a backslash before 'd' is no escape",
    "Service.ID matches `(?=a)`": "invalid pattern",
    "Service.ID == a AND Service.Port == 80": "expected `and`, `or` or the end, not 'AND'",
    "(Service.ID == a": "or ), not the end",
    "Service.ID": "expected ==",
    " ": "expected a selector or a value, not the end",
    "(" * 33 + "Service.ID == a" + ")" * 33: "more than 32 nested",
    "not " * 1000: "more than 32 nested",
    "Service.ID == " + "a" * 4096: "at most 4096 characters",
    "Service.ID matches `" + ".{1000}" * 100 + "`": "too large",
    " or ".join(["Service.ID matches `a{900}`"] * 3): "too large",
}


@pytest.mark.parametrize(("expression", "ids"), (AS_IN_CONSUL | BEYOND_CONSUL).items())
def test_selects(expression, ids):
    assert "".join(it["Service"]["ID"] for it in filter(parse(expression, SHAPE), ROWS)) == ids


@pytest.mark.parametrize(("expression", "cause"), MISTAKES.items(), ids=lambda it: it[:40])
def test_a_mistake_is_refused_without_any_row(expression, cause):
    with pytest.raises(InvalidRequest) as refusal:
        parse(expression, SHAPE)

    assert cause in refusal.value.message


def test_a_pattern_does_not_backtrack():
    fits = parse("Service.ID matches `^(a+)+$`", SHAPE)

    assert not fits({"Service": {"ID": "a" * 1000 + "!"}})


@pytest.mark.parametrize(
    ("is_installed", "problem"),
    [
        (False, "google-re2 is missing: run .* install"),
        (True, "cannot be imported .no such symbol"),
    ],
)
def test_without_re2_only_patterns_are_refused(monkeypatch, tmp_path, is_installed, problem):
    monkeypatch.setitem(sys.modules, "re2", None)
    if is_installed:  # as for a door that has not been restarted after an upgrade
        del sys.modules["re2"]
        (tmp_path / "re2.py").write_text("raise ImportError('no such symbol')")
        monkeypatch.syspath_prepend(tmp_path)
    spec = importlib.util.find_spec("discoagent.consul.filters")
    fresh = importlib.util.module_from_spec(spec)  # its lazy import is not resolved yet
    spec.loader.exec_module(fresh)

    assert fresh.parse("ID == a", {"ID": str})({"ID": "a"})
    with pytest.raises(InvalidRequest, match=problem):
        fresh.parse("ID matches a", {"ID": str})


WORDS = sorted({word for it in [*AS_IN_CONSUL, *MISTAKES] for word in it.split() if len(word) < 40})


@given(st.lists(st.sampled_from(WORDS) | st.text(max_size=3), max_size=7).map(" ".join))
def test_any_text_is_a_test_or_is_refused(expression):
    try:
        fits = parse(expression, SHAPE)
    except InvalidRequest:
        return

    assert {type(fits(it)) for it in ROWS} == {bool}
