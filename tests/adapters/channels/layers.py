"""Channel layers at real agents. Each layer acts as a process of its own."""

import asyncio
import json
import secrets
import subprocess
import sys
from pathlib import Path

import pytest

from discoagent.adapters.channels import ChannelLayer, jobs
from tests.agent.harness import Cluster
from tests.processes import Running
from tests.waiting import DEADLINE

LAST = {"type": "last"}


class Program(Running):
    """A real process of `layer_program.py`."""

    def __init__(self, agent, environ=None):
        path = str(Path(__file__).with_name("layer_program.py"))
        super().__init__([sys.executable, "-P", path, agent.socket], environ, subprocess.PIPE)

    def ask(self, *command):
        seen = len(self.lines)
        print(json.dumps(command), file=self.process.stdin, flush=True)
        return json.loads(self.line("^answer (.*)", after=seen)[1])


@pytest.fixture(scope="module")
def cluster():
    with Cluster("a", "b") as running:
        yield running


@pytest.fixture
def layer_at(monkeypatch):
    """Return a function that makes a layer at an agent. All of a test have the same prefix."""
    monkeypatch.setattr(jobs, "PROOF_SECONDS", 2 * DEADLINE)  # no send may wait for its end
    made, prefix = [], secrets.token_hex(4)

    def make(agent, **options):
        made.append(ChannelLayer(**{"prefix": prefix, "socket": agent.socket, **options}))
        return made[-1]

    yield make
    for layer in made:
        asyncio.run(layer.close())


@pytest.fixture
def a(cluster, layer_at):
    return layer_at(cluster["a"])


@pytest.fixture
def b(cluster, layer_at):
    return layer_at(cluster["b"])


def numbered(number):
    return {"type": "number", "n": number}


async def member(layer, group="room"):
    channel = await layer.new_channel()
    await layer.group_add(group, channel)
    return channel


async def rest(layer, channel, sender=None):
    """Return the messages of a channel up to a last one, which `sender` sends now."""
    await (sender or layer).send(channel, LAST)
    found = []
    while (message := await layer.receive(channel)) != LAST:
        found.append(message)
    return found
