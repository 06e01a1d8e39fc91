"""The page in a real browser, beside a real agent."""

import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from discoagent import Check, Disco
from discoagent.doors import page as pages
from discoagent.model.check import DETAIL, REBOOTED
from discoagent.model.datacenter import Datacenter
from tests.agent.harness import Cluster, scratch_directory
from tests.agent.sites import Sites
from tests.doors.dashboard.browsing import MARKUP, browser, expect, opened  # noqa: F401
from tests.doors.door import Host, HttpDoor
from tests.doors.tls_door import READ_TOKEN, TlsDoor
from tests.processes import clean_environment
from tests.waiting import DEADLINE

# ruff: noqa: F811 - fixtures

if TYPE_CHECKING:  # loaded when used: the tests without the mark run without it
    from playwright.sync_api import Browser, Locator, Page

pytestmark = pytest.mark.doors


@contextmanager
def live(browser: Browser, host: Host) -> Iterator[Page]:
    """Open the page of a host's door."""
    with opened(browser, f"http://127.0.0.1:{host.door.port}/ui") as page:
        expect(page.locator("#link")).to_have_text("Live")
        yield page


@pytest.fixture
def page(host: Host, browser: Browser) -> Iterator[Page]:
    """Return the live page of the host that the tests share."""
    with live(browser, host) as page:
        yield page


def test_changes_show_without_a_reload(host: Host, page: Page) -> None:
    """A registration and a death."""
    row = page.locator("#services .row", has_text="quick")
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        host.disco.register("quick", port=80, pid=process.pid)
        row.locator(".cell.passing").wait_for()
        process.kill()
        row.locator(".cell.lost").wait_for()


def test_names_are_text(host: Host, page: Page) -> None:
    """Markup in tags, meta and the output of a check is shown as it is."""
    check = Check.exec(["sh", "-c", 'echo "$0"; exit 1', MARKUP], interval="1s")
    host.disco.register(
        "marked", port=80, static=True, check=check, tags=[MARKUP], meta={"x": MARKUP}
    )
    page.locator("#services a.name", has_text="marked").click()
    page.locator("#detail a.name").click()
    expect(page.locator("#detail .facts .tag")).to_have_text(MARKUP)
    expect(page.locator("#detail")).to_contain_text(f"x={MARKUP}")
    expect(page.locator("#detail .by.mono")).to_have_text(MARKUP)  # the output of the check
    assert page.locator("img").count() == 0
    assert page.title() != "run"


def test_the_end_of_a_draining(host: Host, page: Page) -> None:
    name = host.disco.register("resting", port=80, static=True).name
    page.locator("#services a.name", has_text="resting").click()
    latest = page.locator("#detail .story li").first
    host.disco.register("resting", port=81, static=True)
    host.disco.drain(name)
    expect(page.locator("#detail .state")).to_have_text("1 of 2 instances are usable")
    host.disco.drain(name, on=False)
    expect(latest).to_contain_text("no longer draining")
    host.disco.maint(name)
    host.disco.maint(name, on=False)
    expect(latest).to_contain_text("maintenance ended")


def test_the_rows_of_a_service_have_addresses_and_tags(host: Host, page: Page) -> None:
    host.disco.register("rows", id="1", address="10.0.0.1", port=81, static=True)
    host.disco.register("rows", id="2", address="::1", port=82, tags=["v2", MARKUP], static=True)
    page.locator("#services a.name", has_text="rows").click()
    rows = page.locator("#detail .row")
    expect(rows.locator(".mono")).to_have_text(["10.0.0.1:81", "[::1]:82"])
    expect(rows.last.locator(".tag")).to_have_text(list(host.disco.get("rows/2").tags))


def test_why_a_check_of_another_host_is_pending(browser: Browser) -> None:
    with Cluster() as cluster, socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        check = Check.tcp(f"127.0.0.1:{closed.getsockname()[1]}", "1h")
        for node in "ab":
            cluster.start(node)
        with cluster["b"].raw() as raw:
            raw.ask("register", service="db", checks=[check.packed()], lifetime=["static"])
        with (
            HttpDoor(cluster["a"].socket) as door,
            opened(browser, f"http://127.0.0.1:{door.port}/ui") as page,
        ):
            expect(page.locator("#services .why")).to_contain_text("tcp: connection refused")
            expect(page.locator("#events")).to_contain_text("still pending: tcp: connection")
            page.locator("#services .cell").click()
            expect(page.locator("#detail .story").first).to_contain_text("connection refused")

            critical = check._replace(initial="critical").packed()
            with cluster["b"].raw() as raw:
                raw.ask("register", service="web", checks=[critical], lifetime=["static"])
            expect(page.locator("#events")).to_contain_text("still critical: tcp: connection")


def test_the_keyboard_reaches_all(host: Host, page: Page) -> None:
    """`/` filters, arrows move, Enter opens, Esc goes back to where the focus was."""
    host.disco.register("keys", id="one", port=81, static=True)
    host.disco.register("keys", id="two", port=82, static=True)
    rows = page.locator("#services .row")
    expect(rows.filter(has_text="keys").locator(".cell")).to_have_count(2)
    page.keyboard.press("/")
    page.keyboard.type("keys")
    expect(rows).to_have_count(1)
    for key in ("ArrowDown", "ArrowRight", "ArrowRight"):
        page.keyboard.press(key)
    cell = rows.locator(".cell").nth(1)
    expect(cell).to_be_focused()
    expect(page.locator("#tip")).to_contain_text("two on a")
    page.keyboard.press("Enter")
    expect(page.locator("#detail h2")).to_have_text("two")
    expect(page.locator("#detail h2")).to_be_focused()
    page.keyboard.press("Escape")
    expect(page.locator("#detail")).to_be_hidden()
    expect(cell).to_be_focused()
    page.keyboard.press("Escape")
    expect(page.locator("#filter")).to_have_value("")


def test_an_agent_that_is_away(browser: Browser) -> None:
    """The page reports it, still shows the instances, and continues when the agent is back."""
    with (
        scratch_directory() as directory,
        Host(directory) as host,
        live(browser, host) as page,
    ):
        host.disco.register("lasting", port=80, static=True)
        row = page.locator("#services .row", has_text="lasting")
        row.locator(".cell.passing").wait_for()
        host.stop_agent()
        expect(page.locator("#link")).to_contain_text("Stale")
        expect(page.locator("#notice")).to_contain_text("does not answer")
        row.locator(".cell.passing").wait_for()
        host.start_agent()
        expect(page.locator("#link")).to_have_text("Live")
        host.disco.register("later", port=80, static=True)
        page.locator("#services .row", has_text="later").wait_for()
        row.locator(".cell.passing").wait_for()


def test_the_token_is_asked_for(host: Host, browser: Browser, tmp_path: Path) -> None:
    """A wrong one is refused; the right one lasts as long as the tab."""
    (tmp_path / "token").write_text("secret")
    config = tmp_path / "agent.toml"
    config.write_text(f'[http]\ntoken_file = "{tmp_path}/token"\n')
    host.disco.register("guarded", port=80, static=True)
    with HttpDoor(host.agent.socket, "--config", str(config)) as door:
        context = browser.new_context()
        page = context.new_page()
        page.goto(f"http://127.0.0.1:{door.port}/ui")
        page.get_by_label("Token").fill("wrong")
        page.keyboard.press("Enter")
        expect(page.locator("#gate [role=alert]")).to_contain_text("refused")
        assert "guarded" not in page.content()
        page.get_by_label("Token").fill("secret")
        page.keyboard.press("Enter")
        page.locator("#services .row", has_text="guarded").wait_for()
        with page.expect_request("**/v1/watch") as sent:
            page.reload()
        page.locator("#services .row", has_text="guarded").wait_for()
        # Proxies redact this header in their logs, but not `X-Consul-Token`.
        assert [key for key, it in sent.value.headers.items() if "secret" in it] == [
            "authorization"
        ]
        context.close()


def test_the_page_over_tls(host: Host, browser: Browser, tmp_path: Path) -> None:
    """The read token is enough, also for the events."""
    with TlsDoor(host.agent.socket, tmp_path) as door:
        context = browser.new_context(ignore_https_errors=True)
        page = context.new_page()
        page.goto(f"https://127.0.0.1:{door.tls_port}/ui")
        page.get_by_label("Token").fill(READ_TOKEN)
        page.keyboard.press("Enter")
        expect(page.locator("#link")).to_have_text("Live")
        host.disco.register("encrypted", port=80, static=True)
        page.locator("#services .row", has_text="encrypted").wait_for()
        context.close()


def test_a_saved_page_needs_no_connection(host: Host, browser: Browser, tmp_path: Path) -> None:
    """`dashboard --out` writes one file, which opens from the disk and asks for nothing."""
    host.disco.register("kept", port=80, static=True, meta={"x": f"</script>{MARKUP}"})
    file = tmp_path / "cluster.html"
    argv = [sys.executable, "-m", "discoagent.cli", "dashboard", "--out", str(file)]
    environ = {**clean_environment(), "DISCO_SOCKET": host.agent.socket}
    subprocess.run(argv, env=environ, check=True, timeout=DEADLINE)
    with opened(browser, "about:blank", offline=True) as page:
        asked: list[str] = []
        page.on("request", lambda it: asked.append(it.url))
        page.goto(file.as_uri())
        page.locator("#services a.name", has_text="kept").click()
        page.locator("#detail a.name").click()
        expect(page.locator("#detail")).to_contain_text(MARKUP)
        expect(page.locator("#link")).to_contain_text("Saved")
        assert [it for it in asked if not it.startswith("data:")] == [file.as_uri()]


NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


def ago(seconds: float) -> str:
    """Return a time before the one at which the saved pages were made."""
    text = (NOW - timedelta(seconds=seconds)).isoformat(timespec="milliseconds")
    return text.replace("+00:00", "Z")


def instance(host: Host, service: str, state: str = "passing") -> dict[str, Any]:
    """Return the JSON of an instance, as the agent gives it."""
    registered = host.disco.register(service, port=80, static=True)
    return {**host.disco.get(registered.name).to_json(), "state": state, "updated_at": ago(500)}


def saved(host: Host, file: Path, datacenters: Sequence[Datacenter] = (), **other: Any) -> str:
    """Save a page with a past: `gone` failed two minutes ago, `sick` got critical a minute ago."""
    gone, sick, well = (instance(host, it) for it in ("gone", "sick", "well"))
    event = {"actor": None, "token": None, "node": None, "instance": None, "before": None}
    critical = {**sick, "state": "critical"}
    data = {
        "at": ago(0),
        "status": host.disco.status() | {"uptime_ms": 3_600_000},
        "members": [it.to_json() for it in host.disco.members()],
        "instances": [critical, well],
        "history": [
            {**event, "kind": "removed", "before": gone, "cause": "exit:SIGKILL"}
            | {"at": ago(120), "seen_at": ago(120)},
            {**event, "kind": "updated", "instance": critical, "before": sick, "cause": "check"}
            | {"at": ago(60), "seen_at": ago(60)},
        ],
        "why": {},
        "traffic": {"rules": [], "missing": []},
        "datacenters": [it.to_json() for it in datacenters],
        **other,
    }
    file.write_text(pages.saved(data), encoding="utf-8")
    return file.as_uri()


@pytest.mark.release_only("1400", "800")
@pytest.mark.parametrize("width", [1400, 800, 390])
def test_long_names_are_whole(host: Host, browser: Browser, tmp_path: Path, width: int) -> None:
    usual, longest = "customer-notification-preferences-api-eu", "a" + "w" * 62
    check = {"kind": "tcp", "state": "pending", "interval_ms": 5000, "reason": REBOOTED}
    well = instance(host, "well")
    crowd = [well | {"service": it} for it in (usual, *(f"service-{n}" for n in range(298)))]
    names = dict.fromkeys(("service", "id", "node", "address"), longest)
    crowd.append(well | names | {"tags": [longest], "checks": [check | {DETAIL: "timed out"}]})
    address = saved(host, tmp_path / "crowd.html", instances=crowd, history=[])
    cut_off = "all => all.filter(it => it.scrollWidth > it.clientWidth).map(it => it.textContent)"
    with opened(browser, address, viewport={"width": width, "height": 800}) as page:
        box = page.locator("#services a.name", has_text=usual).bounding_box()
        assert box is not None
        assert width < 1400 or box["height"] < 30, "there is room for it in one line"
        page.locator("#services a.name", has_text=longest).click()
        expect(page.locator("#detail a.name")).to_have_text(longest)
        assert page.locator("html, main > *, .name").evaluate_all(cut_off) == []
        page.locator("#detail a.name").click()
        expect(page.locator("#detail .story")).to_contain_text(f"{REBOOTED}: timed out")


def crowd(host: Host, file: Path) -> str:
    """Save a page with 300 services."""
    well = instance(host, "well")
    instances = [well | {"service": f"service-{number}"} for number in range(300)]
    return saved(host, file, instances=instances, history=[])


@pytest.mark.parametrize(("width", "height"), [(1366, 600), (844, 390)])
def test_a_detail_is_in_sight_in_a_short_window(host, browser, tmp_path, width, height) -> None:
    address = crowd(host, tmp_path / "crowd.html")
    with opened(browser, address, viewport={"width": width, "height": height}) as page:
        for name in ("service-299", "service-150"):
            link = page.locator("#services a.name", has_text=name)
            link.click()
            expect(page.locator("#detail h2")).to_have_text(name)
            for part in (link, page.locator("#detail h2"), page.locator("#detail .top button")):
                expect(part).to_be_in_viewport(ratio=1)


def test_the_list_works_after_a_phone_is_rotated(host, browser, tmp_path) -> None:
    address = crowd(host, tmp_path / "crowd.html") + "#service/service-0"
    with opened(browser, address, viewport={"width": 390, "height": 844}) as page:
        expect(page.locator("#services")).to_have_attribute("inert", "")
        page.set_viewport_size({"width": 844, "height": 390})
        page.get_by_text("service-7", exact=True).click()
        expect(page.locator("#detail h2")).to_have_text("service-7")
        page.set_viewport_size({"width": 390, "height": 844})
        expect(page.locator("#services")).to_have_attribute("inert", "")


def test_a_saved_page_has_its_date_and_time_zone(host, browser, tmp_path) -> None:
    address = saved(host, tmp_path / "old.html", at="2026-03-02T13:06:48.000Z")
    with opened(browser, address, locale="en-GB", timezone_id="Europe/Berlin") as page:
        expect(page.locator("#link")).to_have_text("Saved 2 Mar 2026 14:06:48 CET")
        expect(page.locator("#notice")).to_contain_text("14:06:48 CET. All ages count from then.")


def test_the_changes_are_drawn_at_once(host: Host, browser: Browser, tmp_path: Path) -> None:
    """The chart does not wait for a timer: here none goes off."""
    context = browser.new_context()
    context.clock.install(time=0)
    context.clock.pause_at(1)
    page = context.new_page()
    page.goto(saved(host, tmp_path / "new.html"))
    expect(page.locator("#from")).to_contain_text("Changes in 10 minutes")
    context.close()


def test_the_past(host: Host, browser: Browser, tmp_path: Path) -> None:
    """The headline has what is not well; the slider shows the cluster as it was."""
    with opened(browser, saved(host, tmp_path / "past.html")) as page:
        headline, slider = page.locator("#headline"), page.get_by_label("Moment to look at")
        expect(headline).to_have_text("gone and sick are down")
        expect(page.locator("#services .row").first).to_contain_text("killed by SIGKILL")
        assert page.title().startswith("(2) ")
        slider.fill("510")  # seconds since the beginning of ten minutes
        expect(headline).to_have_text("gone is down")
        slider.fill("400")
        expect(headline).to_have_text("All is well")
        expect(page.locator("#services .cell.passing")).to_have_count(3)
        page.get_by_role("button", name="Back to now").click()
        expect(headline).to_have_text("gone and sick are down")


def test_the_slider_spans_the_record(host: Host, browser: Browser, tmp_path: Path) -> None:
    event = {"kind": "removed", "instance": None, "before": instance(host, "early")}
    history = [event | {"cause": "deregistered", "at": ago(3000), "seen_at": ago(3000)}]
    with opened(browser, saved(host, tmp_path / "long.html", history=history)) as page:
        expect(page.locator("#from")).to_contain_text("Changes since")
        page.get_by_label("Moment to look at").fill("0")
        expect(page.locator("#services a.name", has_text="early")).to_be_visible()


@pytest.mark.release_only("dark")
@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_accessibility(host: Host, browser: Browser, tmp_path: Path, scheme: str) -> None:
    """axe finds no missing label, low contrast or lost focus: whole, with a detail, on a phone."""
    axe = pytest.importorskip("axe_playwright_python.sync_playwright")
    rule = {"action": "pause", "service": "sick", "tags": ["v2"], "node": None, "weight": None}
    rule |= {"reason": "500s", "by": "root on a", "at": ago(90), "until": None, "instances": 0}
    traffic = {"rules": [rule], "missing": [{"node": "b", "why": "silent"}]}
    address = saved(host, tmp_path / "page.html", traffic=traffic)
    for width, opens in ((1440, ""), (1440, "#service/sick"), (390, ""), (390, "#node/a")):
        size = {"width": width, "height": 800}
        with opened(browser, address + opens, viewport=size, color_scheme=scheme) as page:
            page.locator("#services .row").first.wait_for(state="attached")
            found = axe.Axe().run(page)
            assert not found.violations_count, found.generate_report()
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


def test_a_cut_wan_takes_the_headline(browser: Browser, tmp_path: Path) -> None:
    """The live page follows each state of the other datacenter, and a saved page keeps it."""
    with (
        Sites("east", "west", agents=(), remote={"stale_after": "3s"}) as sites,
        HttpDoor(sites["east"]["g1"].socket) as door,
        Disco(sites["east"]["g1"].socket, timeout=DEADLINE) as disco,
        opened(browser, f"http://127.0.0.1:{door.port}/ui") as page,
    ):
        headline, figure = page.locator("#headline"), datacenters_figure(page)
        disco.register("web", port=80, static=True)
        expect(headline).to_have_text("All is well")
        expect(figure).to_have_text("2")

        sites.cut()
        expect(headline).to_have_text("west is stale")
        expect(figure).to_have_text("1/2")
        sites.configure("east", "g1", "remote", hide_after="4s")
        expect(headline).to_have_text("west is unreachable")

        file = tmp_path / "cluster.html"
        argv = [sys.executable, "-m", "discoagent.cli", "dashboard", "--out", str(file)]
        environ = {**clean_environment(), "DISCO_SOCKET": sites["east"]["g1"].socket}
        subprocess.run(argv, env=environ, check=True, timeout=DEADLINE)
        sites.heal()
        expect(headline).to_have_text("All is well")
        page.goto(file.as_uri())
        expect(headline).to_have_text("west is unreachable")


def datacenters_figure(page: Page) -> Locator:
    """Return the number above the word "Datacenters"."""
    return page.locator("#figures div", has_text="Datacenters").locator("dd")


def test_the_verdict_with_datacenters(host: Host, browser: Browser, tmp_path: Path) -> None:
    """Services come first, names and errors stay text, and the past claims nothing about them."""
    own = Datacenter("east", "local", gateways=1)
    others = [
        Datacenter("north", "stale", heard_ms=9_000),
        Datacenter("west", "unreachable", heard_ms=120_000, error=MARKUP),
    ]
    size = {"width": 390, "height": 800}
    address = saved(host, tmp_path / "sick.html", datacenters=[own, *others])
    with opened(browser, address, viewport=size) as page:
        headline, deck = page.locator("#headline"), page.locator("#deck")
        expect(headline).to_have_text("gone and sick are down")
        expect(deck).to_contain_text("west is unreachable. north is stale.")
        expect(datacenters_figure(page)).to_have_text("1/3")
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        page.get_by_label("Moment to look at").fill("400")
        expect(headline).to_have_text("All services are up")
        expect(datacenters_figure(page)).to_have_count(0)

        calm = {"history": [], "instances": [instance(host, "well")]}
        page.goto(saved(host, tmp_path / "calm.html", datacenters=[own, *others], **calm))
        expect(headline).to_have_text("west is unreachable")
        expect(deck).to_contain_text("The last answer from west was 2 min ago")
        expect(deck).to_contain_text(f"{MARKUP}. north is stale.")
        assert page.locator("img").count() == 0

        alone = [own._replace(gateways=0)]
        page.goto(saved(host, tmp_path / "alone.html", datacenters=alone, **calm))
        expect(headline).to_have_text("No gateway answers")
