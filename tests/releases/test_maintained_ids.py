"""The maintenance of ids over an upgrade and a rollback."""

from signal import SIGKILL, SIGTERM

import pytest

from discoagent.model.instance import Instance
from tests.agent.local_world import FOR_ANOTHER
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site

pytestmark = pytest.mark.releases


def registered(host, name):
    """Register a lease, and return its state."""
    answer = host.ask("register", service=name, lifetime=["lease", 3_600_000], meta=FOR_ANOTHER)
    return Instance.from_row(answer["row"]).state


@pytest.mark.parametrize("end", [SIGTERM, SIGKILL], ids=str)
def test_each_release_continues_the_table_of_the_other(code_of, end):
    names = ("absent", "ended", "kept")
    with Site() as site:
        host = site.host("a").start(TODAY)
        for name in names:
            registered(host, name)
            host.ask("maint", id=name, on=True)
        host.ask("deregister", id="absent", own=True)
        host.stop(end)

        host.start(code_of(PREVIOUS))
        host.ask("maint", id="ended", on=False)
        assert [registered(host, it) for it in names] == ["maint", "passing", "maint"]
        host.stop(end)

        host.start(TODAY)
        assert [registered(host, it) for it in names] == ["maint", "passing", "maint"]
        for name in names:
            host.ask("deregister", id=name, own=True)
        assert [registered(host, it) for it in names] == ["maint", "passing", "maint"]
