"""`discoctl dev --http-listen` as the registry of another container, by the guide's command."""

import http.client
import json
import re
import sys
from pathlib import Path

import pytest

from tests.doors.programs import missing
from tests.house.project import ROOT
from tests.lab.netlab import NetLab
from tests.processes import Running
from tests.waiting import DEADLINE, wait_until

pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(bool(lacks := missing()), reason=f"missing: {lacks}"),
]
REGISTRY, CLIENT = 1, 2


def ask(method="GET", path="/v1/catalog/services", body=None, **headers):
    """Return the status of a request to the registry, or None if it does not listen."""
    connection = http.client.HTTPConnection(NetLab.ipv4(REGISTRY), 8500, timeout=DEADLINE)
    try:
        connection.request(method, path, body and json.dumps(body), headers)
        return connection.getresponse().status
    except ConnectionRefusedError:
        return None
    finally:
        connection.close()


def test_another_container_uses_dev_as_its_registry(node_environment):
    guide = (ROOT / "discoagent/manual/containers.md").read_text(encoding="utf-8")
    words = re.search(r"command: discoctl (dev .*)", guide)[1].split()
    script = str(Path(__file__).with_name("registry_client.js"))
    exec_check = {"Name": "x", "Check": {"Args": ["true"], "Interval": "1s"}}
    with (
        NetLab(2) as lab,
        lab.thread_in(CLIENT) as inside,
        Running(lab.command(REGISTRY, [sys.executable, "-m", "discoagent.cli", *words])) as dev,
    ):
        lab.name_addresses(CLIENT, [(lab.ipv4(REGISTRY), "consul")])
        first_status = wait_until(lambda: inside.submit(ask).result())
        argv = lab.command(CLIENT, ["node", script, lab.ipv4(CLIENT)])
        with Running(argv, node_environment) as client:
            assert client.code() == 0, client.lines
        refusals = [
            inside.submit(ask, Host="elsewhere.example"),
            inside.submit(ask, Origin="http://elsewhere.example"),
            inside.submit(ask, "PUT", "/v1/agent/service/register", exec_check),
        ]

        assert first_status == 200
        assert json.loads(client.lines[-1]) == [{}, lab.ipv4(CLIENT), {}]
        assert [it.result() for it in refusals] == [403, 403, 400]
        dev.line("whoever reaches 0.0.0.0:8500 may")
        dev.line("^http://localhost:8500/ui$")
        dev.process.terminate()
        assert dev.code() == 0
