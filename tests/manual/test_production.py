"""The manual's timing for large clusters is the one that the simulator and `scale` run."""

from discoagent.config import config
from discoagent.sim.profile import UNHURRIED
from tests.manual.documents import BLOCK, MANUAL
from tests.sim.test_large_timing import LIMITS_RAISED


def test_the_file_of_each_pass_gives_the_tested_timing(tmp_path):
    blocks = BLOCK.findall((MANUAL / "production.md").read_text(encoding="utf-8"))
    (second,) = (text for _, text in blocks if text.startswith("[timing]"))
    first = "\n".join(line for line in second.splitlines() if "heartbeat_interval" not in line)
    (tmp_path / "agent.d").mkdir()
    (tmp_path / "agent.toml").touch()

    for text, timing in ((first, LIMITS_RAISED), (second, UNHURRIED)):
        (tmp_path / "agent.d" / "timing.toml").write_text(text)
        assert config.load(tmp_path / "agent.toml", {"node": "n"}, {}).timing == timing
