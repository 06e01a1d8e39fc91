"""The table `[xds]`."""

import pytest

from discoagent.config.config import ConfigError, load, load_door
from discoagent.config.settings import XdsSettings


def test_each_source_sets_keys(tmp_path):
    file = tmp_path / "agent.toml"
    file.write_text('[xds]\nlisten = "0.0.0.0:1"\nmax_stale = "1m"\neject = true\n')
    flags, environ = {"set": ["xds.allow=10.0.0.0/8"]}, {"DISCOAGENT_XDS__EJECT": "no"}

    door = load_door("xds", file, flags, environ).door

    assert door == XdsSettings("0.0.0.0:1", ("10.0.0.0/8",), 60, eject=False)


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ('listen = "[::]:8502"', "open to other hosts; set xds.allow"),
        ('eject = "false"', "xds.eject must be true or false without quotes"),
        ("ejekt = false", "did you mean xds.eject"),
    ],
)
def test_a_mistake_stops_only_this_door(tmp_path, line, cause):
    file = tmp_path / "agent.toml"
    file.write_text(f'node = "n"\ndns.allow = ["10.0.0.0/8"]\n[xds]\n{line}\n')

    with pytest.raises(ConfigError, match=cause):
        load_door("xds", file, {}, {})
    assert load(file, {}, {}).node == "n"
    assert load_door("dns", file, {}, {}).door.allow
