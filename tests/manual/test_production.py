"""The manual's timing for large clusters is the one that the simulator and `scale` run."""

import re
from dataclasses import asdict

from discoagent.cli import views
from discoagent.config import config
from discoagent.sim.profile import UNHURRIED
from tests.agent.harness import Cluster
from tests.cli.test_output import WHEN
from tests.house.project import ROOT
from tests.manual.documents import BLOCK, MANUAL
from tests.sim.test_large_timing import LIMITS_RAISED


def test_the_file_of_each_pass_gives_the_tested_timing(tmp_path):
    blocks = BLOCK.findall((MANUAL / "production.md").read_text(encoding="utf-8"))
    (second,) = (text for _, text in blocks if "\nheartbeat_interval = " in text)
    first = "\n".join(line for line in second.splitlines() if "heartbeat_interval" not in line)
    (tmp_path / "agent.d").mkdir()
    (tmp_path / "agent.toml").touch()

    for text, timing in ((first, LIMITS_RAISED), (second, UNHURRIED)):
        (tmp_path / "agent.d" / "timing.toml").write_text(text)
        assert config.load(tmp_path / "agent.toml", {"node": "n"}, {}).timing == timing


def test_the_status_of_an_agent_with_that_timing_has_the_line_of_the_manual():
    settings = {f"timing.{name}": f"{it:g}s" for name, it in asdict(UNHURRIED).items()}
    with Cluster("a", settings=settings) as cluster:
        status = cluster["a"].status()

    line = dict(views.status_lines(status, WHEN))["Timing"]

    assert f"\nTiming: {line}\n" in (MANUAL / "production.md").read_text(encoding="utf-8")
    assert status["timing"]["forget_after_ms"] == 3_600_000


def test_memory_low_of_the_slice_is_the_sum_of_the_units():
    setting = re.compile(r"^MemoryLow=(\d+)M$", re.MULTILINE)
    units = "\n".join(it.read_text() for it in (ROOT / "systemd").glob("*.service"))

    (documented,) = setting.findall((MANUAL / "production.md").read_text(encoding="utf-8"))

    assert int(documented) == sum(map(int, setting.findall(units)))
