"""A support bundle has no secret, whichever release the agent is of."""

import base64
import json
import re
import tarfile
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest
from zmq.utils import z85

from tests.ports import free_address
from tests.processes import Running
from tests.releases.known import PREVIOUS
from tests.releases.running import TODAY, Site
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

JOIN = [
    "exec=true --token s3cret-argument",
    " exec = 'true'\ts3cret-spaced",
    "exec=sh -c 'echo s3cret-stderr >&2; exit 3'",
    "exec=echo s3cret-stdout:x",
    "exec=TOKEN=s3cret-variable true",
    "exec='curl -H Token: s3cret-quoted'",
    "exec=http://ops:s3cret-in-url@host/list",
]
SERVICES = """
[[check]]
id = "node"
exec = "TOKEN=s3cret-node true"
notes = "s3cret-notes"
initial = "passing"

[[service]]
name = "web"
meta = {{ password = "s3cret-meta" }}
check = [
    {{ exec = "PASSWORD=s3cret-program true", initial = "passing" }},
    {{ exec = "echo s3cret-output ; exit 2", initial = "passing" }},
    {{ http = "http://user:s3cret-password@{door}/v1/services?key=s3cret-query", initial = "passing" }},
    {{ http = "http://{door}/v1/services", header = {{ Authorization = "Bearer s3cret-token-of-the-door" }}, match = "s3cret-match", initial = "passing" }},
    {{ http = "http://{closed}/s3cret-path", header = {{ X-Key = "s3cret-header" }}, method = "POST", body = "s3cret-body", initial = "passing" }},
]
"""  # noqa: E501 - TOML has no line breaks in an inline table
INVALID = {
    "url.toml": '[[service]]\nname = "a"\ncheck = [{ http = "htp://host/?key=s3cret-url" }]',
    "text.toml": '[[service]]\nname = "b"\ncheck = ["exce:true s3cret-text"]',
    "quote.toml": '[[service]]\nname = "c"\ncheck = [{ exec = "true \'s3cret-unclosed" }]',
    "node.toml": '[[check]]\nid = "z"\nhttp = "/health?key=s3cret-no-host"',
    "port.json": '{"service": {"name": "e", "check": {"http": "/s3cret-port", "interval": "5s"}}}',
    "consul.json": '{"service": {"name": "d", "check": "true s3cret-consul"}}',
}


def has_all_failures(host):
    checks = json.loads(TODAY.discoctl(host, "get", "web", "-o", "json"))
    states = {it["state"] for it in checks["checks"] + checks["node_checks"]}
    errors = [it["error"] for it in host.ask("status")["join"][2:]]
    return states == {"critical"} and all(errors)


def send_invalid_check(door):
    headers = {"Authorization": "Bearer s3cret-token-of-the-door"}
    body = json.dumps({"check": "mysqladmin -ps3cret-refused"})
    with closing(HTTPConnection(door, timeout=DEADLINE)) as connection:
        connection.request("PUT", "/v1/instances/web/web/checks/c", body, headers)
        assert connection.getresponse().status == 400


def bundle_of(host, path):
    TODAY.discoctl(host, "bundle", str(path))
    with tarfile.open(path) as tar:
        return {Path(it.name).name: tar.extractfile(it).read().decode() for it in tar}


@pytest.mark.parametrize(
    "release", [None, pytest.param(PREVIOUS, marks=pytest.mark.releases)], ids=str
)
def test_no_secret_is_in_the_bundle(request, release):
    code = TODAY if release is None else request.getfixturevalue("code_of")(release)
    with Site(keyed=True) as site:
        config, token, services = (
            site.directory / it for it in ("agent.toml", "token", "services.d")
        )
        door, closed = free_address(), free_address()
        token.write_text("s3cret-token-of-the-door")
        token.chmod(0o600)
        http = f'[http]\nlisten = "{door}"\ntoken_file = "{token}"\n'
        config.write_text(f"join = {json.dumps([closed, *JOIN])}\n{http}")
        services.mkdir()
        for name, text in INVALID.items():
            (services / name).write_text(text)
        (services / "web.toml").write_text(SERVICES.format(door=door, closed=closed))
        host = site.host("a")
        argv = [*code.command("discoagent-http"), "--config", str(config), "--socket", host.socket]
        host.start(code)
        site.enter_context(Running(argv, code.environment)).line("^ready ")
        send_invalid_check(door)
        wait_until(lambda: "refused PUT" in str(host.ask("examine")))
        wait_until(lambda: has_all_failures(host))
        config.write_text(f'join = ["exce=s3cret-typo; s3cret-after-semicolon"]\n{http}')

        parts = bundle_of(host, site.directory / "bundle.tar.gz")
        cluster_key = (site.directory / "cluster.key").read_text().split()[-1]
        node_key = (host.state / "node.key").read_bytes()[:32]
        assert JOIN[0] in str(host.ask("settings"))

    leaks = {name: re.findall(r"s3cret[\w-]*", text) for name, text in parts.items()}
    assert {name: found for name, found in leaks.items() if found} == {}
    encoded = [cluster_key, node_key.hex(), z85.encode(node_key).decode()]
    encoded += [base64.b64encode(it).decode() for it in (node_key, b"user:s3cret-password")]
    assert [it for it in encoded if it in "".join(parts.values())] == []
    assert json.loads(parts["settings.json"])["join"][:3] == [closed, "exec=true", "exec=true"]
    assert "exec=sh: it failed (exit code 3): (hidden)" in parts["doctor.json"]
    assert [name for name in INVALID if name not in parts["doctor.json"]] == []
    assert "would not start again: (hidden)" in parts["doctor.json"]
    assert "refused a request with 400: (hidden)" in parts["doctor.json"]
