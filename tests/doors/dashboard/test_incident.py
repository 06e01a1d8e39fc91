"""What an operator looks for in an incident, in a real browser: on a desktop and on a phone."""

import json
import re
import shlex
import subprocess
from contextlib import ExitStack

import pytest

from discoagent import Check, Disco
from tests.agent.harness import STEADY, Cluster
from tests.cli.ctl import ctl
from tests.doors.dashboard.browsing import MARKUP, browser, expect  # noqa: F401
from tests.doors.dashboard.replay import moment, saved_page
from tests.doors.door import HttpDoor
from tests.waiting import DEADLINE

# ruff: noqa: F811 - fixtures

pytestmark = pytest.mark.doors

SCREENS = (
    {"viewport": {"width": 1400, "height": 900}},
    {"viewport": {"width": 390, "height": 700}, "is_mobile": True, "has_touch": True},
)
UNTIL = r"until (\w+ \w+ )?\d\d:\d\d:\d\d"
IS_ON_TOP = """it => {
  const {x, y, width, height} = it.getBoundingClientRect();
  return document.elementFromPoint(x + width / 2, y + height / 2) === it;
}"""
OVERFLOWS = "all => all.filter(it => it.scrollWidth > it.clientWidth).length"


class Screens(ExitStack):
    """The page of one door on each screen. No script may fail."""

    def __init__(self, browser, door):
        super().__init__()
        self.address, self.pages, self.errors = f"http://127.0.0.1:{door.port}/ui", [], []
        for options in SCREENS:
            context = self.enter_context(browser.new_context(**options))
            context.set_default_timeout(DEADLINE * 1000)
            context.clock.install()  # it runs as usual, but a test can skip a wait
            context.on("weberror", lambda it: self.errors.append(it.error))
            self.pages.append(context.new_page())

    def opening(self, detail="", address=None):
        """Load the page anew on each screen, and yield it."""
        for page in self.pages:
            page.goto("about:blank")
            page.goto((address or self.address) + detail)
            yield page
            assert self.errors == []


@pytest.fixture(scope="module")
def cluster():
    """Return one agent for all tests; each uses services of its own."""
    with Cluster("a", settings=STEADY) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def screens(browser, cluster):
    with HttpDoor(cluster["a"].socket) as door, Screens(browser, door) as screens:
        yield screens


@pytest.fixture
def a(cluster):
    """Return a client, whose rules and instances end with the test."""
    with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        yield disco
        for rule in disco.traffic()["rules"]:
            selector = {"tag": rule["tags"], "node": rule["node"]}
            if rule["action"] == "pause":
                disco.resume_traffic(rule["service"], **selector)
            elif rule["action"] == "weight":
                disco.weight_traffic(rule["service"], None, **selector)
        for instance in disco.list(all=True):
            disco.deregister(instance.name)
        disco.maint(on=False)


@pytest.mark.release_only
def test_weights_with_their_rules_and_shares(screens, cluster, a, tmp_path):
    """Live and saved. A tag for each host must not hide the small share."""
    for number in range(16):
        a.register("shop", port=8000 + number, static=True, tags=["blue", f"host{number}"])
    a.register("shop", id="new", port=9000, static=True, tags=["green"])
    by = a.weight_traffic("shop", 19, tag="blue", reason="ticket 4711", duration="2h")["rule"]["by"]
    moment()  # the newest rule comes first
    a.weight_traffic("shop", 1, tag="green")
    file = tmp_path / "saved.html"
    file.write_text(saved_page(cluster["a"].socket), encoding="utf-8")
    rule = re.compile(
        rf"Weight 19 ?shop --tag blueticket 471116 instances · by {re.escape(by)}, .* ago · {UNTIL}"
    )

    for address in (None, file.as_uri()):
        for page in screens.opening(address=address):
            row = page.locator("#rules .row", has_text="blue")
            expect(row).to_have_text(rule)
            row.locator("a").click()
            expect(page.locator("#detail .rules li").last).to_have_text(rule)
            expect(page.locator("#detail .shares tbody tr")).to_have_text(
                ["bluepassing191699.7%", "greenpassing110.3%"]
            )


def test_each_pause_has_the_command_that_ends_it(screens, cluster, a):
    """One is set in advance, and two select one instance. What their authors wrote stays text."""
    tag, reason = f"it's  {MARKUP}", MARKUP + "w" * 200
    a.register("cart", id="1", port=80, static=True, tags=[tag])
    a.pause_traffic("search", in_advance=True)
    moment()
    a.pause_traffic("cart", tag=tag, reason=reason, force=True)
    moment()
    a.pause_traffic(node="a", reason="noisy", force=True)

    for page in screens.opening():
        expect(page.locator("#rules .reason")).to_have_text(["noisy", reason, ""])
        expect(page.locator("#rules .row").last).to_contain_text("search0 instances")
        expect(page.locator("#nodes .why")).to_have_text("paused: noisy")
        page.locator("#services .cell.maint").click()
        expect(page.locator("#detail .rules code")).to_have_count(2)
        commands = page.locator("#detail .rules code").all_inner_texts()
        assert page.locator("img").count() == 0
        assert page.locator("html, main > *").evaluate_all(OVERFLOWS) == 0

    for command in commands:
        answer = ctl(*shlex.split(command)[1:], env={"DISCO_SOCKET": cluster["a"].socket})
        assert answer.code == 0, answer.err
    for page in screens.pages:
        expect(page.locator("#rules a")).to_have_text(["search"])


def test_rules_that_cannot_be_read_are_unknown(screens, a):
    """Without any, the page does not even ask."""
    asked = []
    for page in screens.pages:
        page.route("**/v1/traffic", lambda it: asked.append(it) or it.fulfill(status=502))
    for page in screens.opening():
        expect(page.locator("#link")).to_have_text("Live")
        expect(page.locator("#rules")).to_be_hidden()
    asked.clear()  # the door's status may have counted the rules of an earlier test
    for page in screens.opening():
        expect(page.locator("#link")).to_have_text("Live")
    assert asked == []

    a.pause_traffic("unread", in_advance=True)
    for page in screens.pages:
        expect(page.locator("#rules .caveat")).to_have_text(
            "The traffic rules are unknown: status 502."
        )
        page.unroute("**/v1/traffic")
    for page in screens.pages:
        expect(page.locator("#rules a")).to_have_text(["unread"])
        expect(page.locator("#rules .caveat")).to_be_empty()


def test_rules_are_marked_as_old_while_their_request_hangs(screens, a):
    for service in ("ended", "lasting"):
        a.pause_traffic(service, in_advance=True)
    for page in screens.opening():
        expect(page.locator("#rules .row")).to_have_count(2)
        page.route("**/v1/traffic", lambda _: None)

    a.resume_traffic("ended")
    for page in screens.pages:
        expect(page.locator("#rules .caveat")).to_have_text(
            re.compile(r"no answer for \d+ s\. These are the last known ones")
        )
    a.resume_traffic("lasting")
    for page in screens.pages:
        expect(page.locator("#rules")).to_be_hidden()
        page.unroute_all(behavior="ignoreErrors")


def test_maintenance_draining_and_a_pause_look_different(screens, a):
    for name in ("resting", "drained", "paused"):
        a.register("grpc", id=name, port=80, static=True, tags=[name], display_name="orders:grpc")
    a.maint("grpc/resting")
    a.drain("grpc/drained")
    a.pause_traffic("grpc", tag="paused", force=True)
    looks = "all => all.map(it => getComputedStyle(it, '::before').background)"

    for page in screens.opening():
        page.locator("#filter").fill("orders:grpc")
        expect(page.locator("#services .cell.paused")).to_have_count(1)
        assert len(set(page.locator("#services .cell").evaluate_all(looks))) == 3
        expect(page.locator("#services .why")).to_contain_text("shown as orders:grpc")


def test_a_stopped_service_stays_in_sight(screens, a):
    a.register("steady", port=80, static=True)
    for page in screens.opening():
        expect(page.locator("#link")).to_have_text("Live")
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        a.register("mail", id="1", port=25, pid=process.pid)
        process.terminate()
        process.wait()

    for page in screens.pages:
        row = page.locator("#services .row.neutral", has_text="mail")
        expect(row.locator(".why")).to_have_text(re.compile("stopped .* ago: killed by SIGTERM"))
        expect(page.locator("#headline")).to_have_text("All is well")
        expect(page.locator("#deck")).to_contain_text("Stopped: ")
        assert not page.title().startswith("(")
        expect(page.locator("#figures div", has_text="Services").locator("dd")).to_have_text("1")
        expect(page.locator("#h-services")).to_have_text(
            re.compile(r"Services 1, plus \d+ stopped")
        )


def test_the_detail_has_each_remark_and_each_end(screens, a):
    for name in "123":
        a.register("db", id=name, port=80, static=True, check=Check.ttl("1h", initial="passing"))
        a.maint(f"db/{name}", reason=f"disk {name}", duration="1h")

    for page in screens.opening("#service/db"):
        remarks = page.locator("#detail p.soft")
        expect(remarks).to_have_text([re.compile(rf"maintenance for .*, {UNTIL}: disk \d$")] * 3)
        page.locator("#detail a.name").first.click()
        expect(page.locator("#detail .facts")).to_contain_text(re.compile(f"disk 1, {UNTIL}"))


def test_a_turn_at_maintenance(screens, a):
    a.wait_turn(reason="kernel", duration="30m")

    for page in screens.opening():
        expect(page.locator("#nodes .why")).to_have_text(
            re.compile(f"in maintenance {UNTIL}: kernel, has a turn for")
        )
        expect(page.locator("#rules .row")).to_contain_text(["Turn--node akernel"])
        page.locator("#rules a").click()
        expect(page.locator("#detail .rules code")).to_have_text(
            "discoctl traffic end-turn --node a"
        )
    a.maint(on=False)
    a.end_turn("a")


def test_a_text_that_is_no_token_is_refused(browser, cluster, tmp_path):
    """A browser cannot send curly quotes in a header, and the door reads no header of 10 kB."""
    (tmp_path / "token").write_text("secret")
    config = tmp_path / "agent.toml"
    config.write_text(f"[http]\ntoken_file = {json.dumps(str(tmp_path / 'token'))}\n")
    with (
        HttpDoor(cluster["a"].socket, "--config", str(config)) as door,
        Screens(browser, door) as screens,
    ):
        for page in screens.opening():
            refusal = page.locator("#gate [role=alert]")
            for text in ("x" * 10_000, "\N{LEFT DOUBLE QUOTATION MARK}secret"):
                page.get_by_label("Token").fill(text)
                page.keyboard.press("Enter")
                expect(refusal).to_contain_text("without quotation marks")
                expect(refusal).to_be_visible()
            page.reload()
            page.get_by_label("Token").fill("secret")
            page.keyboard.press("Enter")
            expect(page.locator("#link")).to_have_text("Live")


def test_no_view_hides_that_it_is_past_or_stale(browser):
    with (
        Cluster("a", settings=STEADY) as cluster,
        HttpDoor(cluster["a"].socket) as door,
        Screens(browser, door) as screens,
    ):
        with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
            disco.register("web", id="1", port=80, static=True)
        for page in screens.opening("#instance/web/1/a"):
            expect(page.locator("#link")).to_have_text("Live")
            page.evaluate("travel(now())")
            expect(page.locator("#link")).to_contain_text("Past: ")
            assert page.locator("#link").evaluate(IS_ON_TOP)
            page.evaluate("travel(null)")

        assert cluster["a"].stop() == 0
        for page in screens.pages:
            expect(page.locator("#link")).to_contain_text("Stale for")
            assert page.locator("#link").evaluate(IS_ON_TOP)
            expect(page.locator("#detail .state")).to_contain_text("Last known: Passing for")

        door.kill()  # its clock cannot skip
        for page in screens.pages:
            expect(page.locator("#link")).to_contain_text("No connection")
            page.clock.fast_forward("30:00")
            expect(page.locator("#link")).to_contain_text("for 30 min")
            expect(page.locator("#detail .state")).not_to_contain_text("30 min")
            page.get_by_role("button", name="Close").click()
            page.locator("#events li").last.scroll_into_view_if_needed()
            assert page.locator("#link").evaluate(IS_ON_TOP)
