"""A loss and a held rollout in a real browser: live, after a reload, and on the saved page."""

from contextlib import ExitStack

import pytest

from tests.doors.dashboard.browsing import browser, expect  # noqa: F401
from tests.doors.dashboard.changes import away, killed_afterwards
from tests.doors.dashboard.replay import moment, saved_page
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE, wait_until

# ruff: noqa: F811 - fixtures

pytestmark = [pytest.mark.doors, pytest.mark.release_only]


def impatient(html):
    """Let the page raise its alarm as soon as a holder's maintenance has ended."""
    assert "RETURN_MS = 120_000" in html
    return html.replace("RETURN_MS = 120_000", "RETURN_MS = 0")


class Tabs(ExitStack):
    """The dashboard of `a`: a tab that stays open, and others that are loaded for each look."""

    def __init__(self, browser, cluster):
        super().__init__()
        self._socket, self._errors = cluster["a"].socket, []
        self._address = f"http://127.0.0.1:{self.enter_context(HttpDoor(self._socket)).port}/ui"
        context = self.enter_context(browser.new_context(bypass_csp=True))
        context.set_default_timeout(DEADLINE * 1000)
        context.on("weberror", lambda it: self._errors.append(it.error))
        html = impatient(context.request.get(self._address).text())
        context.route("**/ui", lambda it: it.fulfill(body=html, content_type="text/html"))
        self.live, self._reloaded, self._saved = (context.new_page() for _ in range(3))
        self.live.goto(self._address)
        expect(self.live.locator("#link")).to_have_text("Live")

    def __iter__(self):
        yield self.live
        self._reloaded.goto(self._address)
        yield self._reloaded
        self._saved.goto("about:blank")
        self._saved.set_content(impatient(saved_page(self._socket)))
        yield self._saved
        assert self._errors == []


@pytest.fixture
def tabs(browser, cluster, b):
    with Tabs(browser, cluster) as opened:
        yield opened


def wait_for_state_of_b(a, state):
    wait_until(lambda: (state, "b") in {(it.state, it.node) for it in a.members()})


def test_a_loss_outlasts_restarts_and_ends_with_its_node(tabs, cluster, a, b):
    def shows(headline, cells):
        for page in tabs:
            expect(page.locator("#services .cell")).to_have_text(cells)
            expect(page.locator("#headline")).to_have_text(headline)
            expect(page.locator("#figures div", has_text="Lost")).to_have_count(len(cells) - 1)

    a.register("app", id="1", port=81, static=True)
    with killed_afterwards(b, "app", wait_seen="all"):
        pass
    a.deregister("app/1")
    a.register("app", id="2", port=82, static=True)
    shows("app is impaired", ["a:82", "b:80"])

    a.register("app", id="3", port=83, static=True)
    expect(tabs.live.locator("#headline")).to_have_text("All is well")
    a.deregister("app/2")
    b.leave()
    wait_for_state_of_b(a, "left")
    shows("app is impaired", ["a:83", "b:80"])

    a.forget("b")
    shows("All is well", ["a:83"])
    with away(cluster, "a"):
        pass
    shows("This agent has reached no peer", ["a:83"])  # b was its seed


def test_a_held_rollout_stays_in_sight(tabs, cluster, a, b):
    def shows(holder):
        for page in tabs:
            deck = f"It {holder} its services are not back (api, db, web)"
            expect(page.locator("#deck")).to_contain_text(deck)
            expect(page.locator("#headline")).to_have_text("b is not back from its turn")
            assert page.title().startswith("(1) ")

    for service in ("api", "db", "web", "mail"):
        for disco in (a, b):
            disco.register(service, id="1", port=80, static=True, wait_seen="all")
    b.wait_turn(settle="1h")
    expect(tabs.live.locator("#services .cell.maint")).to_have_count(4)
    during = moment()
    for service in ("api", "db", "web"):
        b.deregister(f"{service}/1")
    b.maint(on=False)
    shows("is alive, but")

    with away(cluster, "a"):
        pass
    cluster["b"].stop()
    shows("has stopped its agent, and")

    a.end_turn("b")
    for page in tabs:
        expect(page.locator("#rules")).to_be_hidden()
        expect(page.locator("#headline")).to_have_text("All services are up")
        page.evaluate(f"travel({during})")
        expect(page.locator("#rules .caveat")).to_contain_text("not on record")
