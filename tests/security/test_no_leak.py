"""Nobody finds a secret that is not theirs, by any route, operation or command."""

import tomllib
from functools import partial

import pytest

from discoagent.agent.local_api.operations import OPERATIONS
from discoagent.cli.app import COMMANDS
from tests.agent.users import as_user
from tests.doors.tls_door import READ_TOKEN
from tests.releases.known import ROOT
from tests.security import readers
from tests.security.planted import MEMBER, OUTSIDER, Planted

pytestmark = pytest.mark.thorough

OF_THE_GROUP = {f"s3cret-group-{it}" for it in ("topic", "key", "meta", "event", "payload")}


@pytest.fixture(scope="module")
def planted():
    with Planted() as planted:
        yield planted


def beyond_the_group(secrets):
    return {it for it in secrets if not it.startswith("s3cret-group")}


@pytest.mark.quick
def test_each_door_operation_and_command_is_listed():
    scripts = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]["scripts"]

    assert readers.DOORS.keys() == scripts.keys() - {"discoagent", "discoctl"}
    assert readers.OPERATIONS.keys() == OPERATIONS.keys()
    assert {*readers.READING_COMMANDS, *readers.OTHER_COMMANDS} == COMMANDS.keys()


@pytest.mark.root
def test_each_route_is_listed(planted):
    lines = (it for it in planted.privileged.lines if it.startswith("route "))
    routes = {it.removeprefix("route ").replace("HEAD ", "GET ") for it in lines}

    assert routes == {*readers.CHANGES, *(f"GET {it}" for it in readers.GETS)}


@pytest.mark.root
def test_the_readers_find_what_root_may_see(planted):
    """So the other tests can fail."""
    by_http = planted.secrets_in(readers.read_http(planted.privileged))
    with planted.a.raw() as raw:
        whole = planted.secrets_in(repr(raw.ask("get", id="web/one")).encode())
    files = b"".join(it.read_bytes() for it in planted.a.state.iterdir() if it.is_file())

    assert by_http >= {*OF_THE_GROUP, "s3cret-host-output", "s3cret-host-note"}
    assert whole >= {"s3cret-host-argument", "s3cret-host-query"}
    assert planted.secrets_in(files) >= {"key: node a", "key: installed", "s3cret-host-header"}


@pytest.mark.root
@pytest.mark.parametrize("door", readers.DOORS)
def test_an_outsider_finds_nothing(planted, door):
    got = as_user(OUTSIDER, lambda: readers.DOORS[door](planted))

    assert planted.secrets_in(got) == set()


@pytest.mark.root
def test_the_read_token_gives_only_presence(planted):
    header = {"Authorization": f"Bearer {READ_TOKEN}"}
    read = partial(readers.read_http, planted.with_tokens)

    assert planted.secrets_in(as_user(OUTSIDER, read)) == set()
    with_token = planted.secrets_in(as_user(OUTSIDER, partial(read, header)))
    assert with_token == {f"s3cret-group-{it}" for it in ("topic", "key", "meta")}


@pytest.mark.root
def test_a_member_finds_only_presence_and_messages_at_the_door(planted):
    found = planted.secrets_in(as_user(MEMBER, lambda: readers.use_http(planted)))

    assert (beyond_the_group(found), OF_THE_GROUP - found) == (set(), set())


@pytest.mark.root
@pytest.mark.parametrize("host", ["b", "a"])
@pytest.mark.parametrize("way", ["operations", "commands"])
def test_a_member_finds_only_presence_and_messages(planted, host, way):
    agent = getattr(planted, host)
    if way == "operations":
        got = as_user(MEMBER, lambda: readers.read_operations(agent))
    else:
        got = readers.read_commands(agent, MEMBER, planted.writable(MEMBER))
    found = planted.secrets_in(got)

    assert (beyond_the_group(found), OF_THE_GROUP - found) == (set(), set())


@pytest.mark.root
def test_the_other_host_logs_and_stores_no_secret(planted):
    """It runs last, because only a stop stores all events."""
    planted.b.stop()
    files = b"".join(it.read_bytes() for it in planted.b.state.rglob("*") if it.is_file())
    log = "\n".join(planted.b.lines).encode()

    assert b"web" in files
    assert beyond_the_group(planted.secrets_in(log)) == set()
    assert beyond_the_group(planted.secrets_in(files)) == {"key: node b", "key: installed"}
