"""The xDS door of a booted host, as a real gRPC client sees it."""

import subprocess
import sys

from tests.house.project import ROOT
from tests.lab.documented import ENVIRONMENT, SECONDS_MAX, block
from tests.lab.installed import BIN
from tests.manual.documents import MANUAL

XDS = "discoagent-xds"


def add_xds(host):
    """Start the door by the manual's commands, and demand that a call finds its server by it."""
    assert host.property("ActiveState", XDS) == "inactive"
    host.do(block(MANUAL / "operating.md", "Add xDS"))
    assert f"{XDS} answers on 127.0.0.1:8502" in host.sh("discoctl doctor").stdout
    assert host.do("discoagent --check-config") == "the configuration is valid\n"

    bootstrap = host.do(f"PATH=$PATH:{BIN} {XDS} --print-bootstrap")
    argv = ["nsenter", "-t", str(host.pid), "--net", *ENVIRONMENT]
    argv += [f"GRPC_XDS_BOOTSTRAP_CONFIG={bootstrap}", sys.executable, "-m", "tests.cli.xds_call"]
    argv += host.command(*ENVIRONMENT, "discoctl")
    assert subprocess.check_output(argv, cwd=ROOT, timeout=SECONDS_MAX) == b"HELLO\n"
    assert host.property("NRestarts", XDS) == "0"
