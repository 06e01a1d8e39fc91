"""Unmodified programs and libraries that were written for Consul, each in a network of its own."""

import json
import os
import re
import signal
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from tests.doors.backends import backend
from tests.doors.beside_consul import systems
from tests.doors.beside_consul.systems import OFFLINE
from tests.doors.door import ask
from tests.doors.programs import get, missing, targets
from tests.processes import Running, clean_environment
from tests.waiting import DEADLINE, wait_until


def needs(*programs):
    lacks = missing(*programs)
    return pytest.mark.skipif(bool(lacks), reason=f"missing: {lacks}")


pytestmark = [pytest.mark.doors, needs()]


@pytest.fixture
def http(tmp_path):
    """Return the HTTP ports of the nodes a and b."""
    with systems.own_network(), systems.http_doors(tmp_path) as ports:
        yield ports


@pytest.fixture
def ports(http):
    """Return those of targets.py, in the same network."""
    with systems.check_targets() as ports:
        yield ports


def door(http):
    return f"127.0.0.1:{http['a']}"


def cli(http, *words):
    """Run Consul's command line at node a, and return what it prints."""
    environment = clean_environment() | OFFLINE | {"CONSUL_HTTP_ADDR": door(http)}
    done = subprocess.run(
        ["consul", *words],
        env=environment,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        timeout=DEADLINE,
        check=False,
    )
    assert done.returncode == 0, done.stdout
    return done.stdout


def put(port, path, body=None):
    answer = ask(port, f"/v1/{path}", "PUT", body)
    assert answer.status == 200, answer.body
    return answer


def seen(http, path):
    """Return the answer of node b."""
    return ask(http["b"], f"/v1/{path}").json


def states(http, service):
    return {it["CheckID"]: it["Status"] for it in seen(http, f"health/checks/{service}")}


@needs("consul", "traefik")
def test_consul_maint_drains_an_instance_from_traefik(http):
    catalog = "--providers.consulcatalog"
    traefik = [
        *("traefik", "--global.checknewversion=false", "--global.sendanonymoususage=false"),
        *("--entrypoints.web.address=127.0.0.1:8000", f"{catalog}.endpoint.address={door(http)}"),
        *(f"{catalog}.exposedbydefault=false", f"{catalog}.refreshinterval=1s"),
    ]
    tags = ["traefik.enable=true", "traefik.http.routers.web.rule=PathPrefix(`/`)"]

    def wait_for_answers(*names):
        wait_until(lambda: {get(8000) for _ in range(6)} == {*names})

    with backend("a") as first, backend("b") as second, Running(traefik):
        for node, port in {"a": first, "b": second}.items():
            body = {"Name": "web", "Address": "127.0.0.1", "Port": port, "Tags": tags}
            put(http[node], "agent/service/register", body)
        wait_for_answers("a", "b")
        for scope in (["-service=web"], []):
            cli(http, "maint", "-enable", "-reason=deploy", *scope)
            wait_for_answers("b")
            assert re.search(r"Reason:\s+deploy", cli(http, "maint"))
            cli(http, "maint", "-disable", *scope)
            wait_for_answers("a", "b")


@needs("consul")
def test_consul_services_register_takes_tls_header_and_grpc_checks(http, ports, tmp_path):
    hcl, as_json = tmp_path / "shop.hcl", tmp_path / "cart.json"
    hcl.write_text(f"""
        service {{
          name = "shop"
          checks = [
            {{ id = "tls", http = "https://127.0.0.1:{ports["HTTPS"]}/status/200"
               interval = "1s", tls_skip_verify = true }},
            {{ id = "header", http = "http://127.0.0.1:{ports["HTTP"]}/expects?x-key=k&method=POST"
               interval = "1s", method = "POST", header {{ "X-Key" = ["k"] }} }},
          ]
        }}""")
    check = {"grpc": f"127.0.0.1:{ports['GRPC']}/shop.Cart", "interval": "1s"}
    as_json.write_text(json.dumps({"service": {"name": "cart", "check": check}}))

    cli(http, "services", "register", str(hcl), str(as_json))
    wait_until(lambda: [*states(http, "shop").values()] == ["passing", "passing"])
    wait_until(lambda: states(http, "cart") == {"service:cart": "passing"})
    cli(http, "services", "deregister", "-id=shop")
    wait_until(lambda: states(http, "shop") == {})


@needs("consul")
def test_consul_info_members_catalog_and_watch(http):
    checks = [{"TTL": "1h"}, {"TTL": "1h"}]
    put(http["a"], "agent/service/register", {"Name": "web", "Checks": checks})
    wait_until(lambda: "web" in cli(http, "catalog", "services").split())
    assert re.search(r"checks = 2\n\s+services = 1\n", cli(http, "info"))
    assert re.findall(r"^(\w+) +\S+ +alive", cli(http, "members"), re.MULTILINE) == ["a", "b"]
    (row,) = json.loads(cli(http, "watch", "-type=service", "-service=web"))
    assert row["Service"]["ID"] == "web"


@pytest.mark.release_only
@needs("consul")
def test_consul_lock_ends_and_says_why(http):
    with Running(["consul", "lock", f"-http-addr={door(http)}", "job", "true"], OFFLINE) as lock:
        assert lock.code() == 1
    assert "501" in "".join(lock.lines)


@pytest.fixture
def prometheus():
    """Return a Prometheus that has `consul_sd_configs`: Debian builds its own without them."""
    for directory in os.get_exec_path():
        program = Path(directory, "prometheus")
        if program.is_file() and b"__meta_consul_" in program.read_bytes():
            return str(program)
    return pytest.skip("missing: ['prometheus']")


def test_prometheus_selects_by_node_meta(prometheus, http, tmp_path):
    for port in http.values():
        put(port, "agent/service/register", {"Name": "web", "Port": 1})
    source = {"server": door(http), "services": ["web"], "refresh_interval": "1s"}
    jobs = [
        {"job_name": f"rack{it}", "consul_sd_configs": [source | {"node_meta": {"rack": it}}]}
        for it in "12"
    ]
    config = tmp_path / "prometheus.yml"
    config.write_text(json.dumps({"scrape_configs": jobs}))
    flags = [f"--config.file={config}", f"--storage.tsdb.path={tmp_path}/data"]
    expected = {"rack1 127.0.0.1:1", "rack2 127.0.0.2:1"}
    with Running([prometheus, *flags, "--web.listen-address=127.0.0.1:9090"]):
        wait_until(lambda: {it.rpartition(" ")[0] for it in targets(9090)} == expected)


VAULT = """
storage "inmem_ha" {{}}
disable_mlock = true
api_addr = "http://127.0.0.1:8200"
cluster_addr = "https://127.0.0.1:8201"
listener "tcp" {{
  address = "127.0.0.1:8200"
  tls_disable = true
}}
service_registration "consul" {{
  address = "{door}"
  # Vault skips a change of its tags while it updates them, until this timer (default: 60s).
  reconcile_timeout = "2s"
}}
"""


@needs("vault")
@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=["stopped", "killed"])
def test_vault_is_passing_only_while_it_is_unsealed(http, tmp_path, end):
    config = tmp_path / "vault.hcl"
    config.write_text(VAULT.format(door=door(http)))

    def wait_for(*expected):
        wait_until(lambda: tuple(states(http, "vault").values()) == expected)
        assert len(seen(http, "health/service/vault?passing")) == expected.count("passing")

    def initialised():
        with suppress(ConnectionError):
            return put(8200, "sys/init", {"secret_shares": 1, "secret_threshold": 1}).json

    with Running(["vault", "server", "-config", str(config)], OFFLINE) as vault:
        wait_for("critical")
        made = wait_until(initialised)
        put(8200, "sys/unseal", {"key": made["keys"][0]})
        wait_for("passing")
        wait_until(lambda: seen(http, "health/service/vault?passing&tag=active"))
        token = {"X-Vault-Token": made["root_token"]}
        assert ask(8200, "/v1/sys/seal", "PUT", headers=token).status == 204
        wait_for("critical")
        put(8200, "sys/unseal", {"key": made["keys"][0]})
        wait_for("passing")
        vault.signal(end)
        vault.code()
    wait_until(lambda: seen(http, "health/service/vault?passing") == [])


def test_py_consul(http):
    consul = pytest.importorskip("consul", reason="needs py-consul: pip install --group doors")
    with consul.Consul(port=http["a"]) as client:
        agent, catalog, health = client.agent, client.catalog, client.health

        def wait_for_passing(count):
            wait_until(lambda: len(health.service("cart", passing=True)[1]) == count)

        assert agent.self()["Config"]["NodeName"] == "a"
        assert agent.service.register("cart", "cart-1", port=80, weights={"Passing": 3})
        assert agent.check.register("Beat", consul.Check.ttl("1h"), "beat", service_id="cart-1")
        assert agent.checks()["beat"]["Status"] == "critical"
        assert agent.check.ttl_pass("beat", "fine")
        wait_for_passing(1)
        assert agent.checks()["beat"]["Output"] == "fine"
        assert agent.service_definition("cart-1")["Weights"]["Passing"] == 3
        assert [*agent.services(filter_expr="Port == 80")] == ["cart-1"]
        assert "cart-1" in catalog.node("a")[1]["Services"]
        assert [it["Node"] for it in catalog.nodes(node_meta={"rack": "2"})[1]] == ["b"]
        assert {it["CheckID"] for it in health.node("a")[1]} == {"serfHealth", "beat"}

        assert agent.service.maintenance("cart-1", True, "deploy")
        wait_for_passing(0)
        assert [it["Notes"] for it in health.state("critical")[1]] == ["deploy"]
        assert agent.service.maintenance("cart-1", False)
        wait_for_passing(1)
        assert agent.maintenance(True, "disk")
        wait_for_passing(0)
        assert agent.maintenance(False)
        wait_for_passing(1)

        assert agent.check.deregister("beat")
        assert agent.checks() == {}
        with pytest.raises(consul.ConsulException, match="501"):
            client.session.create()


def test_consul_of_npm(http, node_environment):
    script = str(Path(__file__).with_name("client.js"))
    with Running(["node", script, str(http["a"])], node_environment) as client:
        assert client.code() == 0, client.lines
    assert json.loads(client.lines[-1]) == {
        "node": "a",
        "registered": {"beat": "critical"},
        "meta": {"env": "prod"},
        "output": "fine",
        "tags": ["v2"],
        "ports": [80],
        "ofNode": "cart",
        "health": ["beat", "serfHealth"],
        "drained": {"beat": "passing", "_service_maintenance:cart-1": "critical"},
        "removed": {},
        "services": {},
    }


def test_the_requests_that_nomad_depends_on(http, ports):
    """They are replayed: Nomad itself asks addresses outside the host when it starts."""
    port, task = http["a"], "_nomad-task-5b1c0c5e-7d0a-4c55-9b1e-0d6f3f1c2a77-web-shop-http"
    version = ask(port, "/v1/agent/self").json["Config"]["Version"]
    assert tuple(map(int, re.findall(r"\d+", version)[:2])) >= (1, 8)

    service = {"ID": task, "Name": "shop", "Port": 80, "Meta": {"external-source": "nomad"}}
    put(port, "agent/service/register", service)
    url = f"http://127.0.0.1:{ports['HTTP']}/status/200"
    check = {"ID": f"_nomad-check-{'5e' * 20}", "Name": 'service: "shop" check', "ServiceID": task}
    put(port, "agent/check/register", check | {"HTTP": url, "Interval": "1s", "Timeout": "2s"})

    def by_name():
        checks = ask(port, "/v1/agent/checks").json.values()
        return {it["Name"]: (it["CheckID"], it["ServiceID"], it["Status"]) for it in checks}

    wait_until(lambda: by_name() == {check["Name"]: (check["ID"], task, "passing")})
    wait_until(lambda: task in seen(http, "catalog/node/a")["Services"])
    assert seen(http, "catalog/node/a")["Services"][task]["Meta"] == service["Meta"]
    put(port, f"agent/check/deregister/{check['ID']}")
    put(port, f"agent/service/deregister/{task}")
    assert ask(port, "/v1/agent/services").json == {}
