"""Equal names share their memory, but not for ever."""

import runpy
import sys

import pytest

from discoagent.wire import interning


@pytest.mark.parametrize("version", [sys.version_info, (3, 12, 3)], ids=["this", "3.12"])
def test_a_name_is_shared_and_released(monkeypatch, version):
    with monkeypatch.context() as patch:
        patch.setattr(sys, "version_info", version)
        intern = runpy.run_path(interning.__file__)["intern"]
    name = b"room:first".decode()
    references = sys.getrefcount(name)

    assert intern(name) is intern(b"room:first".decode()) is name
    for number in range(interning.NAMES_KEPT):
        intern(f"room:{number}")
    assert sys.getrefcount(name) == references
