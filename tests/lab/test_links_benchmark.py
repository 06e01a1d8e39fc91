"""The benchmark `links` runs."""

import pytest

from tests.benchmarks import links

pytestmark = pytest.mark.lab


@pytest.mark.release_only
def test_it_prints_its_figures(monkeypatch, capsys):
    monkeypatch.setattr(links, "INSTANCES", 20)
    links.main(cases=["80ms"], seconds=0.1)

    assert "a first remote query, service of 20" in capsys.readouterr().out
