"""Today's commands beside an agent that has neither authors' names nor the ends of instances."""

import pytest

from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Code, Site

pytestmark = pytest.mark.releases
UNDER_SUDO = "import os; os.environ['SUDO_USER'] = 'alice'; os.geteuid = lambda: 0"


def test_a_pause_under_sudo_and_its_explanations(code_of):
    with Site() as site:
        old = site.host("a").start(code_of(PREVIOUS))
        old.ask("register", service="cart", id="1", lifetime=["static"])

        Code(TODAY.root, TODAY.version, UNDER_SUDO).discoctl(
            old, "traffic", "pause", "--node", "a", "--force"
        )

        assert "Because: maint: paused by" in TODAY.discoctl(old, "why", "cart")
        for words in (("why", "a"), ("status",), ("members",)):
            assert "alive" in TODAY.discoctl(old, *words)
