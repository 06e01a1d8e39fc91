"""A shortage of threads or descriptors fails at most the calls that are made while it lasts."""

import sys
import threading
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from discoagent import Disco
from tests import shortages
from tests.adapters.presence_app import agent  # noqa: F401
from tests.processes import Running
from tests.soak import in_soak
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

# ruff: noqa: F811 - fixtures

run_story = partial(shortages.run_story, "tests.adapters.shortage_stories")
each_shortage = pytest.mark.parametrize("shortage", ["threads", "0"])
each_site = pytest.mark.parametrize("kind", ["ThreadSite", "LoopSite"])

KILLED_IN_START = """
from gevent import monkey; monkey.patch_all()
import sys, threading, gevent
from discoagent.adapters.socketio.link import ThreadLink

link = ThreadLink("socketio:killed", sys.argv[1])
starts, start = [], threading.Thread.start

def start_and_kill(thread):
    starts.append(thread)
    if len(starts) == 1:  # `start` yields to the hub while it waits for the new thread
        gevent.spawn(first.throw)
    start(thread)

threading.Thread.start = start_and_kill
first = gevent.spawn(link.listen, None, None)
first.join()
assert isinstance(first.value, gevent.GreenletExit)
link.listen(None, None)
print("threads", sum(it.is_alive() for it in starts))
"""


@pytest.mark.parametrize("shortage", ["threads", "0", in_soak("1"), in_soak("2")])
def test_each_call_of_a_layer(agent, shortage):
    run_story("layer_calls", agent.socket, shortage)


@each_shortage
def test_a_running_worker_keeps_receiving(agent, shortage):
    run_story("worker", agent.socket, shortage)


def test_a_job_is_offered_after_the_shortage(agent):
    assert shortages.NO_THREAD in run_story("handover", agent.socket)


@each_shortage
@each_site
def test_a_manager_listens_after_the_shortage(agent, kind, shortage):
    output = run_story("first_client", agent.socket, kind, shortage)

    assert (shortages.NO_DESCRIPTOR in output) == (shortage == "0")


@each_shortage
@each_site
def test_an_emit(agent, kind, shortage):
    output = run_story("emit", agent.socket, kind, shortage)

    assert (shortages.NO_DESCRIPTOR in output) == (shortage == "0")


@pytest.mark.doors
def test_a_greenlet_that_is_killed_within_the_start_causes_no_second_thread(agent):
    pytest.importorskip("gevent")
    with Running([sys.executable, "-c", KILLED_IN_START, agent.socket]) as program:
        assert program.line(r"^threads (\d+)$")[1] == "1"


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("shortage", "before"), [("threads", "nothing"), ("0", "nothing"), ("0", "joined")]
)
def test_a_join_of_a_browser(agent, shortage, before):
    is_refused = (shortage, before) == ("0", "nothing")  # then a late import fails too

    output = run_story("presence", agent.socket, shortage, before, logs_traceback=is_refused)

    assert ("refused" in output, shortages.NO_DESCRIPTOR in output) == (is_refused, is_refused)


class Answering(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()

    def log_message(self, *_):
        pass


@pytest.mark.parametrize(
    "library", ["requests", "httpx", "httpx-async", in_soak("httpx2"), in_soak("httpx2-async")]
)
def test_a_call_by_name(agent, library):
    with (
        HTTPServer(("127.0.0.1", 0), Answering) as server,
        Disco(agent.socket, timeout=DEADLINE) as disco,
    ):
        disco.register("api", address="127.0.0.1", port=server.server_port)
        serving = threading.Thread(target=server.serve_forever, args=[0.01])
        serving.start()
        try:
            assert run_story("http", agent.socket, library, "api") == ""
        finally:
            server.shutdown()
            serving.join()
