"""The table `[policy]`: its values, and the errors for wrong ones."""

import fnmatch
from pathlib import Path

import pytest

from discoagent.config import config, policy
from discoagent.config.config import ConfigError
from discoagent.config.policy import Policy


def written(directory: Path, text: str) -> config.Config:
    """Load a file with this policy."""
    file = directory / "agent.toml"
    file.write_text(f"node = 'n'\n[policy]\n{text}\n")
    return config.load(file, {}, {})


def test_in_the_file(tmp_path: Path) -> None:
    """In the order in which it is written, and it is read again while the agent runs."""
    text = 'verify_ports = true\noperators = ["alice", 1000]\n'
    text += 'register = { "web*" = ["www"], "*" = [] }'

    assert written(tmp_path, text).policy == Policy(
        (("web*", ("www",)), ("*", ())), ("alice", "1000"), verify_ports=True
    )
    assert "policy" in config.LIVE
    environment = {"DISCOAGENT_POLICY__OPERATORS": "alice,@staff"}
    loaded = config.load(tmp_path / "agent.toml", {}, environment)
    assert loaded.policy.operators == ("alice", "@staff")


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("verify_ports = 1", "policy.verify_ports must be true or false"),
        ("operators = 'alice'", "policy.operators must be a list"),
        ("operators = ['@']", "policy.operators must be a list"),
        ("register = ['web']", "policy.register must be a table"),
        ("register = { web = 'www' }", "policy.register of 'web' must be a list"),
        ("registre = {}", "did you mean policy.register"),
    ],
)
def test_an_invalid_policy(text: str, said: str, tmp_path: Path) -> None:
    """Is named as every key is."""
    with pytest.raises(ConfigError, match=said):
        written(tmp_path, text)


def test_a_registration_compiles_no_pattern(monkeypatch):
    """Thousands of them would stall the event loop for seconds."""
    table = {"literal-name": ["root"], "Uncommon-*": ["root"], "uncommon?": ["root"]}
    rules = policy.Policy(register=policy.grants(table))
    monkeypatch.delattr(fnmatch, "translate")

    assert rules.grant("uncommon1") == ("uncommon?", ("root",))
    assert list(rules.further_grants("a.uncommon-1")) == [("Uncommon-1", "Uncommon-*", ("root",))]


def test_too_many_patterns_with_wildcards():
    table = {f"web-{number}-*": ["root"] for number in range(policy.WILDCARD_PATTERNS_MAX + 1)}

    with pytest.raises(ValueError, match="at most 10000 patterns"):
        policy.grants(table)
