"""Each command that an example gives as a check becomes critical at the failure that it is for."""

import asyncio
import re
import shutil
import struct

import pytest

from discoagent.api.check_notation import parse
from tests.agent.health.test_checker import STATIC, states
from tests.agent.local_world import in_world
from tests.house.project import ROOT

pytestmark = pytest.mark.thorough

SOURCES = ("README.md", "discoagent/manual/*.md", "discoagent/**/*.py", "examples/**/*.toml")
EXAMPLE = re.compile(r"""'exec:([^']+)'|\bexec = "([^"]+)"|\bexec:([a-z]\w*)""")
ASKS_FOR_ENCRYPTION = 8  # the length of such a request to PostgreSQL
ASK_FOR_PASSWORD = b"R", struct.pack("!I", 3)
REJECT = b"E", b"SFATAL\0C57P03\0Mstarting\0\0"


def examples():
    texts = (path.read_text() for pattern in SOURCES for path in ROOT.glob(pattern))
    return sorted({"".join(it) for text in texts for it in EXAMPLE.findall(text)})


async def passes_until(world, example, fail, environment=()):
    check = parse(f"exec:{example}")
    command = ("env", *environment, *check.command)
    check = check._replace(command=command, interval_ms=100, timeout_ms=10_000, fall=1)
    world.ask("register", service="db", checks=[check.packed()], **STATIC)
    await world.event(2)
    fail()
    await world.event(3)

    assert states(world) == ["pending", "passing", "critical"]


async def a_directory_goes(world, example, directory):
    await passes_until(world, example.replace("/srv/data", str(directory)), directory.rmdir)


async def postgresql_rejects_connections(world, example, _):
    answers = [ASK_FOR_PASSWORD]

    async def serve(reader, writer):
        while len(await reader.read(1_000)) == ASKS_FOR_ENCRYPTION:
            writer.write(b"N")
        kind, body = answers[-1]
        writer.write(kind + struct.pack("!I", 4 + len(body)) + body)
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        environment = "PGHOST=127.0.0.1", f"PGPORT={server.sockets[0].getsockname()[1]}"
        environment += ("PGUSER=tester",)  # libpq fails for a uid without a name
        await passes_until(world, example, lambda: answers.append(REJECT), environment)
        world.ask("deregister", id="db")


FAILURES = {"test": a_directory_goes, "pg_isready": postgresql_rejects_connections}


def test_each_program_of_the_examples_has_its_failure_here():
    assert {it.split()[0] for it in examples()} == set(FAILURES)


@pytest.mark.parametrize("example", examples())
def test_an_example_notices_its_failure(example, tmp_path):
    program = example.split()[0]
    if not shutil.which(program):
        pytest.skip(f"missing: {program}")
    in_world(lambda world: FAILURES[program](world, example, tmp_path))
