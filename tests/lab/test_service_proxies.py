"""Proxies and clients, while a firewall blocks the agents' ports but not those of the servers."""

import random
import re
import threading
from collections import Counter
from contextlib import ExitStack, contextmanager
from functools import partial
from socketserver import ThreadingTCPServer

import dns.resolver
import httpx
import pytest

from discoagent import Disco
from discoagent.adapters.httpx import Transport
from tests.doors.programs import AddressHandler, get
from tests.lab.cluster import Cluster
from tests.lab.hosts import SOCKET
from tests.lab.installed import installed
from tests.lab.waiting import DEADLINE, until, watched
from tests.manual.documents import MANUAL
from tests.soak import in_soak

pytestmark = pytest.mark.lab

PORTS = {"nginx": 8000, "haproxy": 8001}
BEYOND_GRACE = 17.0  # `restart_grace`, which exceeds --allow-empty and the time for a reload
BEYOND_CACHES = 330.0  # the adapter remembers instances for five minutes
FIREWALL = """
table ip mistake {{
    chain incoming {{
        type filter hook input priority 0; ip saddr {{ {0} }} tcp dport 7800-7801 drop
    }}
    chain outgoing {{
        type filter hook output priority 0; ip daddr {{ {0} }} tcp dport 7800-7801 drop
    }}
}}
"""


def guide_block(heading, language):
    """Return the first block in a language below a heading of the guide."""
    below = (MANUAL / "integrations.md").read_text(encoding="utf-8").split(f"\n## {heading}\n")[1]
    return re.search(rf"(?ms)^```{language}\n(.*?)^```", below)[1]


def by_command(host, template):
    """Start `render` with the command in the template's first comment."""
    command = "\n".join(re.findall(r"(?m)^#   (.*)", template))
    name = re.match(r"discoctl render (\S+)", command)[1]
    host.write(f"/srv/{name}", template)
    host.check("systemd-run", "--working-directory=/srv", "sh", "-c", command)


def by_unit(host, template):
    """Start `render` as the shipped unit, with the guide's arguments."""
    host.write("/etc/discoagent/render/web.j2", template)
    host.write("/etc/discoagent/render/web.env", guide_block("As a configuration file", "ini"))
    host.check("systemctl", "enable", "--now", "discoagent-render@web")


@contextmanager
def serving(lab, number):
    """Run a web server on a host, which answers with its address."""
    address = (lab.ipv4(number), 8080)
    with (
        lab.thread_in(number) as thread,
        thread.submit(ThreadingTCPServer, address, AddressHandler).result() as server,
    ):
        server.daemon_threads = True  # haproxy keeps idle connections open
        thread.submit(server.serve_forever, 0.05)
        try:
            yield f"{lab.ipv4(number)}:8080"
        finally:
            server.shutdown()


@contextmanager
def requesting(lab, request):
    """Repeat a request on host 1; yield the growing list of answers and errors."""
    answers, ended = [], threading.Event()

    def send():
        while not ended.wait(0.01):
            try:
                answers.append(request())
            except Exception as error:  # noqa: BLE001 - each client has its own errors
                answers.append(repr(error))

    with lab.thread_in(1) as thread:
        sending = thread.submit(send)
        try:
            yield answers
        finally:
            ended.set()
            sending.result(DEADLINE)


def by_dns(client):
    resolver = dns.resolver.Resolver(configure=False)
    resolver.nameservers, resolver.port, resolver.lifetime = ["127.0.0.1"], 8600, DEADLINE
    return client.get(f"http://{resolver.resolve('web.service.disco.internal')[0]}:8080/").text


def by_consul(client, chance):
    import consul

    _, found = consul.Consul().health.service("web", passing=True)
    service = chance.choice(found)["Service"]
    return client.get(f"http://{service['Address']}:{service['Port']}/").text


def has_even_shares(answers, servers):
    """Return whether each server gets about its share of the next requests."""
    begin, count = len(answers), 20 * len(servers)
    until(lambda: len(answers) >= begin + count, "further requests")
    shares = Counter(answers[begin : begin + count])
    return shares.keys() == servers and min(shares.values()) >= 10


def demand_all_servers(answers, servers):
    for name, found in answers.items():
        until(partial(has_even_shares, found, servers), f"{name} to use all servers")


@pytest.mark.release_only
@pytest.mark.parametrize(
    ("proxy", "start_render", "cut_off", "size", "seconds"),
    [
        ("haproxy", by_command, 1, 3, BEYOND_GRACE),
        in_soak("nginx", by_command, 1, 5, BEYOND_CACHES),  # the agent is isolated first
        in_soak("nginx", by_unit, 2, 4, BEYOND_GRACE),  # one peer stays alive
    ],
)
@pytest.mark.timeout(2 * BEYOND_CACHES)
def test_no_request_fails_while_the_agent_is_cut_off(proxy, start_render, cut_off, size, seconds):
    """Host 1 has the proxy. The first `cut_off` hosts lose the others, which have the servers."""
    with Cluster(size) as cluster, ExitStack() as stack:
        lab = cluster.lab
        near, far = lab.hosts[:cut_off], lab.hosts[cut_off:]
        config = f'node = "h1"\nbind = "{cluster[1].endpoint}"\ninsecure = true\n'
        host = stack.enter_context(installed(config=config, within=lab.command(1, [])))
        host.check("systemctl", "start", "discoagent", "discoagent-http", "discoagent-dns", proxy)
        disco = stack.enter_context(Disco(str(host.path(SOCKET)), timeout=DEADLINE))
        for peer in cluster.others(1):
            peer.start(cluster.seeds)
        nodes = {it.node for it in cluster.hosts}
        until(lambda: all(it.knows(nodes) for it in cluster.others(1)), "the agents to meet")
        servers = {stack.enter_context(serving(lab, it)) for it in far}
        for number in far:
            cluster[number].disco.register("web", port=8080, static=True)
        start_render(host, guide_block(proxy, "jinja"))
        plain = stack.enter_context(httpx.Client(trust_env=False, timeout=DEADLINE))
        adapted = stack.enter_context(httpx.Client(transport=Transport(disco), timeout=DEADLINE))
        requests = {
            proxy: partial(get, PORTS[proxy]),
            "dns": partial(by_dns, plain),
            "consul": partial(by_consul, plain, random.Random(1)),
            "httpx": lambda: adapted.get("http://web.service.disco.internal/").text,
        }
        answers = {name: stack.enter_context(requesting(lab, it)) for name, it in requests.items()}

        def failures():
            return {(name, it) for name, found in answers.items() for it in set(found) - servers}

        demand_all_servers(answers, servers)
        for found in answers.values():
            found.clear()
        for number in near:
            lab.run(number, ["nft", "-f", "-"], FIREWALL.format(", ".join(map(lab.ipv4, far))))
        until(lambda: sum(it.state == "down" for it in disco.members()) == len(far), "the verdicts")
        assert not watched(failures, seconds)
        demand_all_servers(answers, servers)

        for number in near:
            lab.run(number, ["nft", "delete", "table", "ip", "mistake"])
        until(lambda: {it.state for it in disco.list("web")} == {"passing"}, "the peers to return")
        demand_all_servers(answers, servers)
        cluster[size].disco.deregister("web")  # all of them follow changes again
        demand_all_servers(answers, servers - {f"{lab.ipv4(size)}:8080"})
        assert not failures()
