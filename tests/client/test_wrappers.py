"""`hello`, `Spec`, and the wrappers that report an exit, at a real agent."""

import os
import subprocess

import pytest

from discoagent import Check
from discoagent.client import Spec
from tests.waiting import DEADLINE


@pytest.fixture
def disco(agent, connect):
    with connect(agent.socket, timeout=DEADLINE) as disco:
        yield disco


@pytest.fixture
def child():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        yield child


def test_hello(agent, disco):
    hello = disco.hello()

    assert (hello.node, hello.cluster, hello.api, hello.pid) == ("a", "test", 1, agent.pid)


def test_a_spec_with_a_check(disco):
    (made,) = disco.register_many([Spec("many", 80, checks=[Check.ttl("1h")])])

    assert made.instance.state == "pending"
    assert made.ttl("pass").state == "passing"


def test_a_wrapper_reports_the_exit_of_an_instance(disco, child):
    made = disco.register("wrapped", pid=child.pid, wrapper=os.getpid())

    with disco.watch("wrapped", timeout=DEADLINE) as watch:
        assert [next(watch).kind, next(watch).kind] == ["added", "synced"]
        disco.deregister(made.name, "exit:3")
        assert next(watch).cause == "exit:3"


def test_a_wrapper_reports_the_exit_of_a_meta(disco, child):
    made = disco.track("wrapped", "alice", pid=child.pid, wrapper=os.getpid())

    with disco.watch_presence("wrapped", timeout=DEADLINE) as watch:
        assert [next(watch).kind, next(watch).kind] == ["added", "synced"]
        disco.untrack("wrapped", made.ref, cause="exit:SIGTERM")
        assert next(watch).cause == "exit:SIGTERM"
