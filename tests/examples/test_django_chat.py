"""`examples/django_chat` in Chromium, started by the command that it names."""

import json
import os
import shlex
import signal
import sys
from contextlib import ExitStack
from importlib.util import find_spec
from urllib.parse import quote

import pytest

from tests.agent.harness import Cluster, scratch_directory
from tests.doors.dashboard import browsing
from tests.doors.dashboard.browsing import expect
from tests.examples.test_room import lists, logs, say
from tests.house.project import ROOT
from tests.processes import Running
from tests.waiting import DEADLINE

pytestmark = pytest.mark.doors
browser = browsing.browser  # the fixture

NAME, TEXT = "<img src=x>", browsing.MARKUP
TRACED_UVICORN = """
import uvicorn
from discoagent.aio import AsyncDisco

watch = AsyncDisco.watch_presence
AsyncDisco.watch_presence = lambda *args: print("watch_presence") or watch(*args)
uvicorn.main()
"""


def its_command() -> list[str]:
    line = (ROOT / "examples/django_chat/two_hosts.py").read_text().splitlines()[2]
    programs = {"discoctl": [sys.executable, "-m", "discoagent.cli"], "python": [sys.executable]}
    return [word for it in shlex.split(line) for word in programs.get(it, [it])]


def test_a_chat_across_two_hosts(browser) -> None:
    """Users' text stays text. They leave with a closed tab, an exception and a killed server."""
    for module in ("channels", "uvicorn", "websockets"):
        if find_spec(module) is None:
            pytest.skip(f"needs {module}: pip install --group dev --group doors")
    with (
        scratch_directory() as directory,
        Running(its_command(), {"TMPDIR": str(directory)}) as command,
        browser.new_context() as context,
    ):
        try:
            one, two = (command.line(rf"^dev-{it}: (\S+)  \(pid (\d+)") for it in "12")
            alice, bob, third = pages = [context.new_page() for _ in range(3)]
            urls = one[1], two[1], two[1].replace("bob", quote(NAME))
            for page, url in zip(pages, urls, strict=True):
                page.goto(url)
            for page in pages:
                lists(page, f"{NAME}\non dev-2", "alice\non dev-1", "bob\non dev-2")

            say(third, TEXT)
            logs(alice, f"{NAME} on dev-2 {TEXT}")
            say(alice, "hello")
            logs(bob, f"{NAME} on dev-2 {TEXT}", "alice on dev-1 hello")
            assert (alice.locator("img").count(), alice.title()) == (0, "Lobby")

            third.close()
            lists(alice, "alice\non dev-1", "bob\non dev-2")
            command.judge()

            command.expect_traceback()
            bob.evaluate("() => { window.other = new WebSocket(`ws://${location.host}/socket`) }")
            lists(alice, "alice\non dev-1", "bob\non dev-2", "guest\non dev-2")
            bob.evaluate("other.send('no JSON')")
            command.line("JSONDecodeError")
            lists(alice, "alice\non dev-1", "bob\non dev-2")

            os.kill(int(two[2]), signal.SIGKILL)
            lists(alice, "alice\non dev-1")
            expect(bob.get_by_role("status")).to_contain_text("The server is away")
        finally:
            command.signal(signal.SIGTERM)  # SIGKILL would leave its servers behind
            code = command.code()
        assert code == 0


def test_tabs_share_one_watch_and_connect_during_a_restart() -> None:
    pytest.importorskip("uvicorn", reason="needs uvicorn: pip install --group doors")
    client = pytest.importorskip("websockets.sync.client")
    argv = [
        sys.executable,
        "-uc",
        TRACED_UVICORN,
        "--app-dir",
        "examples/django_chat",
        "--port",
        "0",
    ]
    with Cluster("a") as cluster, ExitStack() as stack:
        environ = {"DISCO_SOCKET": cluster["a"].socket}
        server = stack.enter_context(
            Running([*argv, "--lifespan", "off", "chat:application"], environ)
        )
        host = server.line(r"running on http://(\S+)")[1]
        tabs = []

        def connect() -> None:
            url = f"ws://{host}/socket?name=user{len(tabs)}"
            tabs.append(
                stack.enter_context(client.connect(url, origin=f"http://{host}", proxy=None))
            )

        def wait_for_full_lists() -> None:
            for tab in tabs:
                while len(json.loads(tab.recv(DEADLINE)).get("members", [])) != len(tabs):
                    pass

        for _ in range(5):
            connect()
        wait_for_full_lists()

        cluster["a"].stop(signal.SIGTERM)
        connect()
        cluster.start("a")
        wait_for_full_lists()
        server.line("name=user5")
        assert server.lines.count("watch_presence") == 1


CLOSED_TAB = """
import asyncio, sys
sys.path.insert(0, "examples/django_chat")
from chat import Member

async def closed(message):
    print("tried")
    raise OSError  # as ASGI specifies for a closed connection

member = Member()
member.base_send = closed
asyncio.run(member.chat_line({"line": "late"}))
asyncio.run(member.chat_members({}))
"""


def test_events_for_a_closed_tab_are_ignored() -> None:
    with (
        Cluster("a") as cluster,
        Running([sys.executable, "-c", CLOSED_TAB], {"DISCO_SOCKET": cluster["a"].socket}) as tab,
    ):
        assert tab.code() == 0
        assert tab.line("tried")
