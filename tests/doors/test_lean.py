"""What the doors leave unloaded, and that they work without it.

A door that is started by its `__main__` is not forked from a process that has loaded more.
"""

import hashlib
import subprocess
import sys
from functools import partial
from pathlib import Path

import dns.edns
import dns.message
import dns.query
import pytest

from tests.agent.harness import scratch_directory, start_agent
from tests.doors.dns_door import DnsDoor
from tests.doors.door import HttpDoor
from tests.doors.tls_door import READ_TOKEN, TOKEN, TlsDoor, write_secret
from tests.processes import ROOT
from tests.waiting import DEADLINE

pytestmark = pytest.mark.thorough

HTTP, DNS = "discoagent.doors.http.__main__", "discoagent.doors.dns.__main__"
UNNEEDED = ("/_ssl.", "/_hashlib.", "/libcrypto.", "/_bz2.", "/_lzma.", "/_uuid.", "/_zstd.")


@pytest.fixture(scope="module")
def agent():
    with scratch_directory() as directory, start_agent(directory) as agent, agent.raw() as raw:
        for port in range(1, 6):
            raw.register("web", port=port, lifetime=["static"])
        yield agent


def mapped(door):
    maps = Path(f"/proc/{door.process.pid}/maps").read_text()
    return [it for it in UNNEEDED if it in maps]


def printed(program):
    argv = [sys.executable, "-c", program]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, timeout=DEADLINE, check=True)
    assert not done.stderr
    return done.stdout.decode().split()


def test_a_door_with_a_token_hashes_as_one_with_openssl(agent, tmp_path):
    write_secret(tmp_path / "token", TOKEN)
    (tmp_path / "door.toml").write_text('http.token_file = "token"\n')
    with (
        HttpDoor(agent.socket, "--config", str(tmp_path / "door.toml"), module=HTTP) as door,
        HttpDoor(agent.socket) as forked,
    ):
        assert door.ask("/v1/services", Authorization=f"Bearer {TOKEN}x").status == 403
        ask = partial(door.ask, Authorization=f"Bearer {TOKEN}")
        for path in ("/v1/resolve/web?key=alice", "/v1/catalog/nodes"):
            assert ask(path).json == forked.ask(path).json
        path = "/v1/agent/service/web-1"
        assert ask(path).json["ContentHash"] == forked.ask(path).json["ContentHash"]
        policy = "Content-Security-Policy"  # it has the hashes of the page's script and style
        assert ask("/ui").headers[policy] == forked.ask("/ui").headers[policy]
        assert mapped(door) == []


def test_a_door_with_tls_loads_only_what_tls_needs(agent, tmp_path):
    with TlsDoor(agent.socket, tmp_path, module=HTTP) as door:
        assert len(door.ask_tls("/v1/resolve/web?key=alice").json) == 5
        assert door.ask_tls("/v1/services", token=READ_TOKEN[:-1]).status == 403
        assert set(mapped(door)) <= {"/_ssl.", "/libcrypto."}


@pytest.mark.quick
def test_the_dns_door_imports_no_parser_for_an_edns_option(agent, monkeypatch):
    monkeypatch.setenv("PYTHONPROFILEIMPORTTIME", "1")  # it logs each import
    with DnsDoor(agent.socket, module=DNS) as door:
        usual = door.ready().ask("web.service", "SRV")
        subnet = dns.edns.ECSOption("192.0.2.0", 24)
        query = dns.message.make_query("web.service.consul", "SRV", options=[subnet])
        unusual = dns.query.udp(query, "127.0.0.1", port=door.port, timeout=DEADLINE)
        assert len(usual.answer[0]) == 5
        assert unusual.answer == usual.answer
        assert mapped(door) == []
        door.stop()
    imported = {it.rpartition("|")[2].strip() for it in door.lines}
    assert imported & {"dns.rcode", "dns.message", "dns.edns"} == {"dns.rcode"}


def test_a_python_without_hashes_of_its_own_keeps_openssl():
    program = (
        "import sys; sys.modules |= dict.fromkeys(['_sha2', '_sha256'])\n"
        f"import {DNS}, hashlib; print(hashlib.sha256(b'a').hexdigest())"
    )
    assert printed(program) == [hashlib.sha256(b"a").hexdigest()]


def test_the_agent_maps_no_compressor():
    with (
        scratch_directory() as directory,
        start_agent(directory, program="discoagent.agent.__main__") as agent,
    ):
        maps = Path(f"/proc/{agent.pid}/maps").read_text()

    assert [it for it in ("/_bz2.", "/_lzma.", "/_zstd.") if it in maps] == []


def test_the_blocking_library_does_not_load_openssl():
    assert printed("import sys; from discoagent import Disco; print('hashlib' in sys.modules)") == [
        "False"
    ]


def test_the_client_library_hides_nothing():
    program = (
        "import sys, discoagent.aio, discoagent.adapters.phoenix; from discoagent import Disco\n"
        "print(*(name for name, it in sys.modules.items() if it is None))"
    )
    assert printed(program) == []
