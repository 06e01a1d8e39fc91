"""`examples/room` in Chromium and uvicorn: its command, its page, and Phoenix's own client."""

import json
import os
import re
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import quote

import httpx
import pytest

from tests.agent.harness import Cluster, scratch_directory
from tests.doors.dashboard import browsing
from tests.doors.dashboard.browsing import MARKUP, expect, opened
from tests.doors.door import HttpDoor
from tests.house.project import ROOT
from tests.lab import cluster as lab
from tests.lab import netlab
from tests.lab.hosts import SOCKET
from tests.lab.waiting import SLACK
from tests.processes import Running, command_line
from tests.waiting import DEADLINE

pytestmark = pytest.mark.doors
browser = browsing.browser  # the fixture

START = "examples/room/two_hosts.py"
GAP = "Messages may be missing here."
# The client as its documentation uses it. `log` has all that an application could notice.
CLIENT = """authToken => {
  const socket = new Phoenix.Socket("/socket", {authToken});
  const channel = socket.channel("room-demo:lobby");
  const presence = new Phoenix.Presence(channel);
  Object.assign(window, {channel, log: [], heard: []});
  presence.onJoin(key => log.push(`+${key}`));
  presence.onLeave(key => log.push(`-${key}`));
  presence.onSync(() => {
    const users = presence.list((key, {metas}) => `${key}:${metas.map(it => it.host).sort()}`);
    document.body.textContent = users.sort().join(" ");
  });
  socket.onClose(() => log.push("closed"));
  channel.onError(() => log.push("error"));
  channel.on("presence_state", () => log.push("state"));
  channel.on("new_msg", ({name, text}) => heard.push(`${name}: ${text}`));
  socket.connect();
  channel.join();
}"""


@pytest.fixture(autouse=True, scope="module")
def _libraries() -> None:
    for module in ("fastapi", "uvicorn", "websockets"):
        pytest.importorskip(module, reason=f"needs {module}: pip install --group doors")


@pytest.fixture(autouse=True, scope="module")
def _sessions(tmp_path_factory) -> None:
    Server.sessions = str(tmp_path_factory.mktemp("room") / "sessions.db")


class Server(Running):
    """The example's application in uvicorn, beside one agent."""

    sessions: str

    def __init__(self, agent: str, port: str = "0", grace: float = 0) -> None:
        argv = [sys.executable, "-m", "uvicorn", "--app-dir", "examples/room", "app:app"]
        environ = {"DISCO_SOCKET": agent, "ROOM_SESSIONS": self.sessions, "ROOM_GRACE": str(grace)}
        super().__init__([*argv, "--port", port], environ)

    def token(self, name: str) -> str:
        return httpx.post(
            f"{self.url}/login", json={"name": name}, timeout=DEADLINE, trust_env=False
        ).json()

    @property
    def url(self) -> str:
        return self.line(r"running on (http\S+)")[1]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster("a", "b") as cluster:
        yield cluster


@pytest.fixture(scope="module")
def servers(cluster: Cluster) -> Iterator[tuple[Server, Server]]:
    with Server(cluster["a"].socket) as a, Server(cluster["b"].socket) as b:
        yield a, b


# -- npm's client ----------------------------------------------------------------------------------


@pytest.fixture
def tab(browser, phoenix_js) -> Iterator[Callable]:
    """Return a function that opens a tab at a server, and joins with npm's `phoenix`."""
    with browser.new_context() as context:

        def join(server: Server, name: str):
            page = context.new_page()
            page.goto(f"{server.url}/room.css")  # of its origin, and without the page's own client
            page.add_script_tag(path=phoenix_js)
            page.evaluate(CLIENT, server.token(name))
            return page

        yield join


def shows(page, users: str) -> None:
    expect(page.locator("body")).to_have_text(users)


@pytest.mark.release_only
def test_a_user_leaves_with_the_last_tab(servers, tab) -> None:
    a, b = servers
    alice, first, second = tab(a, "alice"), tab(b, "bob"), tab(b, "bob")
    shows(alice, "alice:a bob:b,b")

    first.close()
    shows(alice, "alice:a bob:b")
    second.close()
    shows(alice, "alice:a")


def test_two_hosts_exchange_messages_in_chromium(servers, tab) -> None:
    pages = alice, bob = tab(servers[0], "alice"), tab(servers[1], "bob")
    for page in pages:
        page.wait_for_function("() => log.includes('state')")

    for count, (sender, text) in enumerate([(alice, "hello"), (bob, MARKUP)], 1):
        sender.evaluate("text => { channel.push('new_msg', {text}) }", text)
        for page in pages:
            page.wait_for_function("count => heard.length >= count", arg=count)

    assert [it.evaluate("heard") for it in pages] == [["alice: hello", f"bob: {MARKUP}"]] * 2


def test_two_hosts_exchange_messages_in_node(cluster, servers, node_environment) -> None:
    """A server at a door hears them too. The name is that of the session."""
    urls = [f"{it.url.replace('http', 'ws')}/socket" for it in servers]
    with HttpDoor(cluster["b"].socket) as door:
        argv = [
            "node",
            "tests/examples/room_client.js",
            *urls,
            *map(servers[0].token, ["alice", "bob"]),
        ]
        with Running([*argv, f"ws://127.0.0.1:{door.port}/v1/socket"], node_environment) as node:
            heard = [json.loads(node.line(f"^{it} (.*)")[1]) for it in ("alice", "bob", "server")]
            assert "unauthorized" in node.lines

    said = [{"name": "alice", "text": "hello"}, {"name": "bob", "text": '<b>"Zoë"\n🦉'}]
    assert heard == [said] * 3


@pytest.mark.release_only
def test_a_killed_server_takes_its_users_along(cluster, servers, tab) -> None:
    with Server(cluster["b"].socket) as doomed:
        alice = tab(servers[0], "alice")
        for name in ("alice", "bob"):
            tab(doomed, name)
        tab(servers[1], "carol")
        shows(alice, "alice:a,b bob:b carol:b")

        doomed.signal(signal.SIGKILL)
        shows(alice, "alice:a carol:b")


@pytest.mark.release_only
def test_a_lost_host_takes_its_users_along(tab) -> None:
    """Its network is cut, and both sides go on. The servers stay on loopback, for the browser."""
    if lacking := netlab.missing():
        pytest.skip(f"missing: {', '.join(lacking)}")
    with lab.Cluster(2) as hosts:
        hosts.start()
        with Server(hosts.lab.path(1, SOCKET)) as one, Server(hosts.lab.path(2, SOCKET)) as two:
            alice, bob = tab(one, "alice"), tab(two, "bob")
            for page in (alice, bob):
                shows(page, "alice:h1 bob:h2")

            hosts.lab.isolate(2)
            expect(alice.locator("body")).to_have_text("alice:h1", timeout=(5 + SLACK) * 1000)
            shows(bob, "bob:h2")

            hosts.lab.heal()
            for page in (alice, bob):
                shows(page, "alice:h1 bob:h2")


@pytest.mark.release_only
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_a_restart_of_an_agent_shows_nothing(tab, number) -> None:
    """Neither on its own host nor on the other. Later joins on both show that nothing is late."""
    with (
        Cluster("a", "b") as cluster,
        Server(cluster["a"].socket) as a,
        Server(cluster["b"].socket) as b,
    ):
        pages = [tab(a, "alice"), tab(b, "bob")]
        for page in pages:
            shows(page, "alice:a bob:b")
            page.evaluate("log.length = 0")

        cluster["b"].stop(number)
        cluster.start("b")
        tab(a, "carol")
        tab(b, "dave")

        for page in pages:
            shows(page, "alice:a bob:b carol:a dave:b")
            assert sorted(page.evaluate("log")) == ["+carol", "+dave"]


# -- the example's page ----------------------------------------------------------------------------


@contextmanager
def visits(browser, *tabs: tuple[Server, str], **options) -> Iterator[list]:
    with ExitStack() as stack:
        urls = (f"{server.url}/?name={quote(name)}" for server, name in tabs)
        yield [sign_in(stack.enter_context(opened(browser, url, **options))) for url in urls]


def sign_in(page, url: str | None = None):
    """Sign in under the name that the URL suggests."""
    if url:
        page.goto(url)
    page.get_by_role("button", name="Sign in").click()
    expect(page.get_by_role("status")).to_contain_text("here")
    return page


def lists(page, *rows: str) -> None:
    expect(page.get_by_role("listitem")).to_have_text(list(rows), use_inner_text=True)


@pytest.mark.release_only
def test_a_user_is_away_when_all_tabs_are(browser, servers) -> None:
    a, b = servers
    with visits(browser, (a, "alice"), (a, "bob"), (b, "bob")) as (alice, first, second):
        first.get_by_role("switch").check()
        lists(alice, "A alice you 1 tab on a Online", "B bob 2 tabs on a and b Online")
        second.get_by_role("switch").check()
        lists(alice, "A alice you 1 tab on a Online", "B bob 2 tabs on a and b Away")


@pytest.mark.release_only
def test_a_reload_is_no_leave_and_keeps_a_user_away(browser, cluster, servers) -> None:
    with (
        Server(cluster["a"].socket, grace=2 * DEADLINE) as server,
        visits(browser, (server, "alice"), (servers[1], "bob")) as (alice, bob),
    ):
        bob.get_by_role("switch").check()
        lists(alice, "A alice you 1 tab on a Online", "B bob 1 tab on b Away")
        alice.evaluate("""() => {
          window.sizes = [];
          new MutationObserver(() => sizes.push(people.children.length))
            .observe(people, {childList: true});
        }""")

        bob.reload()

        lists(bob, "A alice 1 tab on a Online", "B bob you 1 tab on b Away")
        expect(bob.get_by_role("switch")).to_be_checked()
        bob.get_by_role("switch").uncheck()
        lists(alice, "A alice you 1 tab on a Online", "B bob 1 tab on b Online")
        assert set(alice.evaluate("sizes")) == {2}


def test_after_a_sign_out_a_second_tab_is_refused_and_clears_its_list(browser, servers) -> None:
    a, b = servers
    with (
        visits(browser, (b, "alice")) as (alice,),
        browser.new_page() as first,
        browser.new_page() as second,
    ):
        sign_in(first, f"{a.url}/?name=bob")
        sign_in(second, f"{b.url}/?name=bob")
        lists(second, "A alice 1 tab on b Online", "B bob you 2 tabs on a and b Online")

        with second.expect_console_message(lambda it: "response code: 403" in it.text):
            first.get_by_role("button", name="Sign out").click()

        expect(second.get_by_role("status")).to_have_text("Sign in to join the room")
        lists(second)
        lists(alice, "A alice you 1 tab on b Online")
        sign_in(second)
        lists(alice, "A alice you 1 tab on b Online", "B bob 1 tab on b Online")


def say(page, text: str) -> None:
    """Type into the field that has the focus from the start."""
    expect(page.get_by_label("Your message")).to_be_focused()
    page.keyboard.insert_text(text)
    page.keyboard.press("Enter")


def logs(page, *lines: str) -> None:
    expect(page.get_by_role("log").locator("p")).to_have_text(list(lines))


def test_a_chat_across_two_hosts_stays_text(browser, servers) -> None:
    with visits(browser, (servers[0], "alice"), (servers[1], MARKUP)) as pages:
        for page in pages:
            expect(page.get_by_role("status")).to_contain_text("2 people")
        said = []
        for sender, name, text in [(pages[0], "alice", MARKUP), (pages[1], MARKUP, "&amp; 🦉")]:
            say(sender, text)
            said.append(f"{name} {text}")
            for page in pages:
                logs(page, *said)

        for page in pages:
            assert (page.locator("img").count(), page.title()) == (0, "Lobby")
            expect(page.get_by_label("Your message")).to_have_value("")


@pytest.mark.release_only
def test_the_page_shows_where_messages_may_be_missing(browser) -> None:
    with (
        Cluster("a") as cluster,
        Server(cluster["a"].socket) as server,
        visits(browser, (server, "alice")) as (page,),
    ):
        lists(page, "A alice you 1 tab on a Online")
        say(page, "before")
        logs(page, "alice before")

        cluster["a"].stop(signal.SIGKILL)  # a clean restart loses no message
        cluster.start("a")
        logs(page, "alice before", GAP)
        say(page, "after")
        logs(page, "alice before", GAP, "alice after")


def test_names_stay_text(browser, servers, tab) -> None:
    """In the page, and for npm's client."""
    a, b = servers
    names = ["__proto__", MARKUP, '🦉 "Zoë" \\ &amp;']
    with visits(browser, *((b, name) for name in names), (a, "alice")) as (*_, alice):
        expect(alice.locator("li .name")).to_have_count(4)
        assert {*alice.locator("li .name").all_text_contents()} == {*names, "alice"}
        assert (alice.locator("img").count(), alice.title()) == (0, "Lobby")
        shows(tab(a, "bob"), f"{MARKUP}:b __proto__:b alice:a bob:a {names[2]}:b")


def test_a_refused_name_is_explained(browser, servers) -> None:
    with browser.new_page() as page:
        page.goto(f"{servers[0].url}/?name={'x' * 200}")
        page.get_by_role("button", name="Sign in").click()
        expect(page.get_by_role("status")).to_have_text(re.compile(r"Refused: .*\b128\b"))


def test_names_may_have_joiners(browser, servers) -> None:
    name = "علی\u200cرضا 👩\u200d💻"
    with visits(browser, (servers[0], name)) as (page,):
        assert page.locator("li:has(.you:visible) .name").text_content() == name
    assert "printable" in str(servers[0].token("\u200d"))


def test_a_message_to_a_hung_server_returns_to_its_field(browser, cluster) -> None:
    with Server(cluster["a"].socket) as server, browser.new_page() as page:
        page.clock.install()
        sign_in(page, f"{server.url}/?name=patient")
        server.process.send_signal(signal.SIGSTOP)
        try:
            say(page, "anyone?")
            page.clock.fast_forward(10_000)
            expect(page.get_by_role("alert")).to_contain_text("the server is away")
            expect(page.get_by_label("Your message")).to_have_value("anyone?")
        finally:
            server.process.send_signal(signal.SIGCONT)
        expect(page.get_by_role("status")).to_contain_text("here")


@pytest.mark.release_only
def test_the_page_returns_with_its_server(browser, cluster) -> None:
    """It shows no stale list meanwhile, keeps what it cannot send, and is still away after."""
    with browser.new_page() as page:
        with Server(cluster["a"].socket) as server:
            sign_in(page, f"{server.url}/?name=guest")
            page.get_by_role("switch").check()
            lists(page, "G guest you 1 tab on a Away")
        expect(page.get_by_role("status")).to_contain_text("Disconnected")
        lists(page)
        page.get_by_label("Your message").focus()
        say(page, "anyone?")
        expect(page.get_by_role("alert")).to_contain_text("the server is away")
        with Server(cluster["a"].socket, server.url.rpartition(":")[2]):
            lists(page, "G guest you 1 tab on a Away")
            page.keyboard.press("Enter")
            logs(page, GAP, "guest anyone?")


@pytest.mark.release_only
@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_accessibility(browser, servers, scheme) -> None:
    """axe finds nothing, and a long name or word fits on a phone."""
    axe = pytest.importorskip("axe_playwright_python.sync_playwright")
    options = {"color_scheme": scheme, "viewport": {"width": 320, "height": 600}}
    with visits(browser, (servers[0], "alice"), (servers[1], "b" * 128), **options) as pages:
        page = pages[0]
        for count, each in enumerate(pages, 1):
            expect(each.get_by_role("status")).to_contain_text("2 people")
            say(each, "w" * 100)
            expect(page.get_by_role("log").locator("p")).to_have_count(count)
        page.get_by_role("switch").check()
        expect(page.locator("li .state")).to_have_text(["Away", "Online"])
        found = axe.Axe().run(page)
        assert not found.violations_count, found.generate_report()
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")


# -- its command -----------------------------------------------------------------------------------


def descendants(pid: int) -> list[int]:
    listed = Path(f"/proc/{pid}/task").glob("*/children")
    children = [int(it) for file in listed for it in file.read_text().split()]
    return [it for child in children for it in (child, *descendants(child))]


@pytest.mark.release_only
@pytest.mark.parametrize("ctrl_c", [True, False], ids=["Ctrl-C", "SIGTERM"])
def test_the_command_leaves_nothing_behind(browser, ctrl_c) -> None:
    """It serves one room at two addresses, and ends in silence although tabs are open."""
    assert f"discoctl dev 2 -- python {START}\n" in (ROOT / "README.md").read_text()
    argv = ["setsid", sys.executable, "-m", "discoagent.cli", "dev", "2", "--", sys.executable]
    with (
        scratch_directory() as directory,
        Running([*argv, START], {"TMPDIR": str(directory)}) as command,
        browser.new_context() as context,
    ):
        pages = [context.new_page(), context.new_page()]
        for page, node in zip(pages, ("dev-1", "dev-2"), strict=True):
            sign_in(page, command.line(rf"^{node}: (\S+)")[1])
        lists(pages[0], "A alice you 1 tab on dev-1 Online", "B bob 1 tab on dev-2 Online")
        started = descendants(command.process.pid)

        if ctrl_c:
            os.killpg(command.process.pid, signal.SIGINT)
        else:
            command.signal(signal.SIGTERM)

        assert command.code() == 0
        assert command.lines[3:] == []
        assert [line for line in map(command_line, started) if line] == []
        assert list(directory.iterdir()) == []


def test_without_agents_it_names_the_command() -> None:
    with Running([sys.executable, START]) as alone:
        assert alone.code() == 1
        assert alone.lines == [f"the room needs two agents: discoctl dev 2 -- python {START}"]
