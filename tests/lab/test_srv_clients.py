"""Programs that act on the targets of SRV records: etcd with TLS, and MongoDB's driver."""

import shutil
import subprocess
import sys
from contextlib import ExitStack
from importlib.util import find_spec

import pytest

from tests.lab.cluster import running
from tests.lab.waiting import DEADLINE, until
from tests.processes import Running

LACKS = [it for it in ("etcd", "openssl", "curl") if not shutil.which(it)]
LACKS += [] if find_spec("pymongo") else ["pymongo"]
pytestmark = [pytest.mark.lab, pytest.mark.skipif(bool(LACKS), reason=f"missing: {LACKS}")]

NAMES = {it: f"h{it}.node.dc1.consul" for it in (1, 2, 3)}
SEEDS = """
from pymongo.uri_parser import parse_uri
print(*sorted(host for host, _ in parse_uri("mongodb+srv://service.dc1.consul")["nodelist"]))
"""


def certify(directory, name, *flags):
    argv = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256"]
    argv += ["-nodes", "-subj", f"/CN={name}", "-keyout", f"{name}.key", "-out", f"{name}.pem"]
    subprocess.run([*argv, *flags], cwd=directory, check=True, capture_output=True)


def etcd(directory, name):
    """Return the command of a member whose certificate has only the name of its node."""
    names = f"subjectAltName=DNS:{name}"
    certify(directory, name, "-CA", "ca.pem", "-CAkey", "ca.key", "-addext", names)
    return [
        *("etcd", f"--name={name}", f"--data-dir={directory}/{name}"),
        *("--discovery-srv=service.consul", "--listen-peer-urls=https://0.0.0.0:2380"),
        f"--initial-advertise-peer-urls=https://{name}:2380",
        *(f"--peer-cert-file={directory}/{name}.pem", f"--peer-key-file={directory}/{name}.key"),
        f"--peer-trusted-ca-file={directory}/ca.pem",
    ]


def test_etcd_forms_a_cluster_and_pymongo_accepts_the_targets(tmp_path):
    certify(tmp_path, "ca")
    (tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    (tmp_path / "door.toml").write_text('[dns]\nlisten = "127.0.0.1:53"\nnode_targets = true\n')
    door = [sys.executable, "-m", "discoagent.doors.dns", "--config", f"{tmp_path}/door.toml"]
    with running(3) as cluster, ExitStack() as stack:
        lab = cluster.lab

        def start(number, argv):
            return stack.enter_context(Running(lab.command(number, argv)))

        for host in cluster.hosts:
            host.disco.register("etcd-server-ssl", port=2380, static=True)
            host.disco.register("mongodb", port=27017, static=True)
        until(lambda: all(len(it.disco.list("mongodb")) == 3 for it in cluster.hosts), "all")
        for number in NAMES:
            lab.run(number, ["mount", "--bind", f"{tmp_path}/resolv.conf", "/etc/resolv.conf"])
            start(number, door).line("^ready ")

        for server in [start(number, etcd(tmp_path, name)) for number, name in NAMES.items()]:
            server.deadline = DEADLINE
            server.line("ready to serve client requests")
        listing = ["curl", "-sd", "{}", "--noproxy", "*", "127.0.0.1:2379/v3/cluster/member/list"]
        members = lab.run(1, listing)
        assert all(f"https://{it}:2380" in members for it in NAMES.values())
        assert lab.run(1, [sys.executable, "-c", SEEDS]).split() == list(NAMES.values())
