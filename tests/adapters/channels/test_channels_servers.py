"""The site in `django_site`, on two nodes: under daphne on `a`, and under uvicorn on `b`."""

import itertools
import random
import secrets
import signal
import sys
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from importlib.util import find_spec
from typing import Any

import pytest

from tests.agent.harness import Cluster
from tests.leaks import leaving_no_child
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.doors

SITE = "tests.adapters.django_site"
DAPHNE = ("daphne", "--bind", "127.0.0.1", "--port", "0", f"{SITE}.asgi:application")
UVICORN = ("uvicorn", "--port", "0", "--lifespan", "off", f"{SITE}.asgi:application")
WORKER = ("django", "runworker", "jobs")
LOST = "may be lost"


class Tab:
    """A WebSocket. Each method raises an error if it has been closed."""

    def __init__(self, socket: Any) -> None:
        self._socket = socket
        self.send = socket.send
        self.channel = self.next()

    def next(self) -> Any:
        return self._socket.recv(DEADLINE)

    def until(self, *texts: str) -> list[str]:
        """Return all that arrives until these texts have."""
        heard, awaited = [], set(texts)
        while awaited:
            heard.append(self.next())
            awaited.discard(heard[-1])
        return heard


class Site:
    """The processes of the application `shop`, and a server of the application `blog`."""

    def __init__(self, cluster: Cluster, stack: ExitStack) -> None:
        self.cluster = cluster
        self.servers = {
            "a": stack.enter_context(self.run("a", DAPHNE)),
            "b": stack.enter_context(self.run("b", UVICORN)),
        }
        self.workers = [stack.enter_context(self.run(node, WORKER)) for node in "ab"]
        self.blog = stack.enter_context(self.run("b", UVICORN, "blog"))

    def run(self, node: str, argv: Iterable[str], prefix: str = "shop") -> Running:
        environ = {"DJANGO_SETTINGS_MODULE": f"{SITE}.settings", "PREFIX": prefix}
        environ["DISCO_SOCKET"] = self.cluster[node].socket
        return Running([sys.executable, "-m", *argv], environ)


@pytest.fixture(autouse=True, scope="module")
def no_child_is_left() -> Iterator[None]:
    """For the whole file, because an agent that one test has restarted serves the next."""
    with leaving_no_child():
        yield


@pytest.fixture(scope="module")
def site() -> Iterator[Site]:
    for module in ("channels", "daphne", "uvicorn", "websockets"):
        if find_spec(module) is None:
            pytest.skip(f"needs {module}: pip install --group dev --group doors")
    with Cluster("a", "b") as cluster, ExitStack() as stack:
        yield Site(cluster, stack)


@pytest.fixture
def group() -> str:
    return secrets.token_hex(4)


@pytest.fixture
def join(group: str) -> Iterator[Callable[[Running], Tab]]:
    """Return a function that joins the test's group at a server."""
    from websockets.sync.client import connect

    def join(server: Running) -> Tab:
        address = server.line(r"(?:TCP address |running on http://)(127\S+)")[1]
        options = {"proxy": None, "max_size": None, "max_queue": None, "open_timeout": DEADLINE}
        return Tab(stack.enter_context(connect(f"ws://{address}/{group}", **options)))

    with ExitStack() as stack:
        yield join


@pytest.fixture
def tabs(site: Site, join: Callable[[Running], Tab]) -> dict[str, Tab]:
    return {node: join(server) for node, server in site.servers.items()}


def by_sender(heard: Iterable[str]) -> dict[str, list[int]]:
    """Return the numbers of the texts `SENDER:NUMBER`, in their order."""
    numbers = defaultdict(list)
    for sender, _, number in (it.partition(":") for it in heard):
        numbers[sender].append(int(number))
    return numbers


def test_messages_for_a_group_and_for_one_socket(site, tabs, join) -> None:
    for node, other in ("ab", "ba"):
        bystander = join(site.servers[other])
        tabs[node].send(f"tell {tabs[other].channel} secret")
        tabs[node].send("say hello")

        assert tabs[other].until("hello") == ["secret", "hello"]
        assert [tabs[node].next(), bystander.next()] == ["hello", "hello"]


@pytest.mark.parametrize("node", "ab")
def test_a_megabyte_arrives_whole(tabs, node) -> None:
    data = random.Random(node).randbytes(2**20)

    tabs[node].send(data)

    assert [tab.next() == data for tab in tabs.values()] == [True, True]


def test_each_job_is_run_by_one_of_two_workers(site, tabs) -> None:
    """A worker answers in order, so its answer to a later job shows that no repetition is late."""
    workers = {str(it.process.pid) for it in site.workers}

    def run_until_both_work(tab: Tab, name: str) -> list[list[str]]:
        answers, names = [], (f"{name}-{it}" for it in itertools.count())

        def run_one() -> bool:
            tab.send(f"job {(job := next(names))}")
            while not answers or answers[-1][0] != job:
                answers.append(tab.next().split())
            return {pid for it, pid in answers if it.startswith(name)} == workers

        wait_until(run_one)
        return answers

    jobs = [f"job-{it}" for it in range(50)]
    for tab in tabs.values():
        run_until_both_work(tab, "first")
    for job, tab in itertools.product(jobs, tabs.values()):
        tab.send(f"job {job}")

    for tab in tabs.values():
        runs = [it for it in run_until_both_work(tab, "last") if it[0].startswith("job")]
        assert Counter(job for job, _ in runs) == dict.fromkeys(jobs, 1)
        assert {pid for _, pid in runs} == workers


def test_async_to_sync_from_threads_and_forks(site, tabs, group) -> None:
    names = [f"{kind}{it}" for kind in ("thread", "fork") for it in range(4)]

    with site.run("a", [f"{SITE}.script", group, "25", *names]) as script:
        assert script.code() == 0

    for tab in tabs.values():
        heard = by_sender(tab.until("main:1"))
        assert heard == {"main": [0, 1], **{it: [*range(25)] for it in names}}


def test_two_prefixes_see_nothing_of_each_other(site, tabs, join, group) -> None:
    """All messages pass the same two agents, so a stray one would come before the last."""
    blog = join(site.blog)

    tabs["a"].send("say before")
    tabs["a"].send(f"tell {blog.channel} stray")
    tabs["a"].send("say between")
    assert tabs["b"].until("between") == ["before", "between"]
    with site.run("a", [f"{SITE}.script", group, "0"], "blog") as script:
        assert script.code() == 0
    tabs["a"].send("say after")

    assert blog.until("main:1") == ["main:0", "main:1"]
    assert tabs["b"].next() == "after"
    blog.send("job stray")
    site.blog.line("channel jobs has no reader")


# -- restarts --------------------------------------------------------------------------------------


@contextmanager
def talking(tabs: dict[str, Tab]) -> Iterator[list[int]]:
    """Let each tab say `NODE:NUMBER` again and again; yield the numbers that were sent."""
    over, sent = threading.Event(), []

    def talk() -> None:
        while not over.wait(0.02):
            for node, tab in tabs.items():
                tab.send(f"say {node}:{len(sent)}")
            sent.append(len(sent))

    with ThreadPoolExecutor(1) as threads:
        talker = threads.submit(talk)
        try:
            yield sent
        finally:
            over.set()
            talker.result()


def restart(
    site: Site, tabs: dict[str, Tab], node: str, number: int
) -> tuple[list[int], list[dict[str, list[int]]]]:
    """Restart an agent amid messages. Return the numbers sent, and those that each tab has got."""

    def go_on() -> None:
        goal = len(sent) + 5
        wait_until(lambda: len(sent) >= goal)

    logged = len(site.servers[node].lines)
    with talking(tabs) as sent:
        heard = [tab.until("a:0", "b:0") for tab in tabs.values()]
        site.cluster[node].stop(number)
        go_on()
        site.cluster.start(node)
        go_on()
    if number == signal.SIGKILL:  # only what is sent once the server listens again must arrive
        site.servers[node].line(f"{LOST}: agent-away", after=logged)
    for name, tab in tabs.items():
        tab.send(f"say {name}:{len(sent)}")
    for texts, tab in zip(heard, tabs.values(), strict=True):
        texts.extend(tab.until(f"a:{len(sent)}", f"b:{len(sent)}"))
    return [*sent, len(sent)], [by_sender(it) for it in heard]


@pytest.mark.parametrize("node", "ab")
def test_a_clean_restart_of_an_agent_loses_and_repeats_nothing(site, tabs, node) -> None:
    logged = {it: len(it.lines) for it in site.servers.values()}

    sent, heard = restart(site, tabs, node, signal.SIGTERM)

    assert heard == [{"a": sent, "b": sent}] * 2
    assert [line for it, old in logged.items() for line in it.lines[old:] if LOST in line] == []


@pytest.mark.parametrize(("node", "other"), ["ab", "ba"])
def test_a_crash_of_an_agent_repeats_nothing_and_is_logged(site, tabs, node, other) -> None:
    _, heard = restart(site, tabs, node, signal.SIGKILL)

    for numbers in (it for each in heard for it in each.values()):
        assert numbers == sorted(set(numbers))
    site.servers[other].line(f"from node {node} {LOST}: node-lost")
