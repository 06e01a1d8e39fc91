"""The cases of `interfaces`: each feature through each interface, in a `World`."""

import json
import os
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import NamedTuple

import dns.message
import dns.query

from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS
from discoagent.model.cluster_key import ClusterKey, write_new
from tests.agent.keyed import KEY
from tests.benchmarks.kit import load
from tests.benchmarks.kit.catalog_world import CLUSTER, PATIENCE, World
from tests.benchmarks.kit.metered import Usage, usage_of
from tests.doors.xds.ads import Ads
from tests.waiting import wait_until

ONE, ALL = 1.5, 12.0  # the growth that is allowed for what concerns one thing, and everything
POLL_SECONDS = 0.25

Step = Callable[[], object]
"""Does the work once. If that is a command, it returns its `Usage`."""


class Case(NamedTuple):
    """A feature. `prepare` returns its step; `programs` are those whose work counts."""

    name: str
    growth_max: float
    programs: tuple[str, ...]
    prepare: Callable[[World], Step]


def _get(growth: float, path: str, *programs: str, changed: str = "") -> Case:
    def prepare(world: World) -> Step:
        door = world.far_http if "dc=" in path else world.http
        asked = path.replace("NODE", world.small_node)
        if "dc=" in path:  # the first view of a whole datacenter takes longer than a request waits
            return partial(wait_until, lambda: door.status_of(asked) == 200)
        if not changed:
            return partial(door.ask, asked)
        return lambda: (_change_for_http(world, changed), door.ask(asked))

    name = f"{path}, after a change" if changed else path
    return Case(name, growth, programs or ("http",), prepare)


def _change_for_http(world: World, instance: str) -> None:
    world.change(instance)
    wait_until(lambda: b'"port":%d' % world.port in world.http.ask(f"/v1/instances/{instance}"))


def http_cases() -> Iterator[Case]:
    """Yield the cases of our own routes."""
    for path in (
        *("instances?service=s1", "instances/s1/i2", "instances?node=NODE", "resolve/s1"),
        *("sd/prometheus?service=s1", "status"),
    ):
        yield _get(ONE, f"/v1/{path}")
    for path in ("why/s1/i2", "history?service=s1", "why/NODE", "presence?topic=room:1"):
        yield _get(ONE, f"/v1/{path}", "http", "agent")
    for path in (
        *("instances", "instances?tag=t0", "instances?filter=port==1", "resolve/large"),
        *("services", "members", "sd/prometheus"),
    ):
        yield _get(ALL, f"/v1/{path}")
    yield _get(ALL, "/metrics/cluster")
    yield _get(ALL, "/metrics", "http", "agent")
    for path in ("history?since=1h", "history?since=1h&limit=10000", "instances?at=-1ms"):
        yield _get(ALL, f"/v1/{path}", "http", "agent")
    yield Case("a service over TLS", ONE, ("http",), _over_tls)
    # Each change is sent to every node.
    yield Case("register, deregister", ALL, ("http", "agent"), _registration)
    yield Case("WebSocket: join a topic", ALL, ("http", "agent"), _web_socket)
    yield Case("Envoy polls 8 services", ONE, ("http",), _envoy_polls_some)
    yield Case("Envoy polls all services, without a cache", ALL, ("new http",), _envoy_polls_all)


def _over_tls(world: World) -> Step:
    assert world.http
    return partial(world.over_tls, "/v1/instances?service=s1")


def _registration(world: World) -> Step:
    ask = partial(world.http.ask, "/v1/instances/new/it")
    return lambda: (ask("PUT", {"port": 1, "ttl": "1m"}), ask("DELETE"))


def _web_socket(world: World) -> Step:
    from websockets.sync.client import connect  # only the group `doors` has it

    url = f"ws://127.0.0.1:{world.http.connection.port}/v1/socket/websocket?vsn=2.0.0"

    def join() -> None:
        with connect(url, proxy=None) as socket:
            socket.send(json.dumps(["1", "1", "room:1", "phx_join", {"key": "me"}]))
            while "presence_state" not in (text := socket.recv(PATIENCE)):
                assert '"error"' not in text, text

    return join


def _small_services(world: World) -> list[str]:
    return [f"s{it}" for it in range(world.size * 2 // 5)]


def _envoy_polls_some(world: World) -> Step:
    body = {"resource_names": _small_services(world)[:8]}
    return partial(world.http.ask, "/v3/discovery:endpoints", "POST", body)


def _envoy_polls_all(world: World) -> Step:
    """Only the smaller catalog would fit into the cache, and that would look like growth."""
    door = world.new_http("from discoagent.doors import instances; instances.UNPACKED_MAX = 0")
    body = {"resource_names": _small_services(world)}
    return partial(door.ask, "/v3/discovery:endpoints", "POST", body)


def _all_checks(world: World) -> Step:
    """The lists of earlier cases would leave no room for this one in the larger catalog."""
    return partial(world.new_http().ask, "/v1/health/state/any")


def consul_cases() -> Iterator[Case]:
    """Yield the cases of Consul's routes."""
    for path in (
        *("health/service/s1", "health/service/s1?passing&pretty", "catalog/service/s1"),
        *("health/node/NODE", "catalog/node/NODE", "agent/service/i2"),
        "agent/health/service/name/s1",
    ):
        yield _get(ONE, f"/v1/{path}")
    # These have the checks of the nodes, and those of the instances that are still pending.
    for path in ("health/state/critical", "health/state/critical?filter=Node==none"):
        yield _get(ALL, f"/v1/{path}", changed="s2/i4")
    yield _get(ALL, "/v1/catalog/services", changed="s2/i4")
    for path in (
        *("health/service/large", "health/service/large?pretty"),
        *("catalog/nodes", "agent/members", "agent/self", "agent/services", "catalog/node/a"),
    ):
        yield _get(ALL, f"/v1/{path}")
    yield Case("/v1/health/state/any", ALL, ("new http",), _all_checks)
    yield _get(ALL, "/v1/agent/checks", "http", "agent")


def remote_cases() -> Iterator[Case]:
    """Yield the cases of a door in another datacenter."""
    programs = ("far http", "far agent", "agent")
    for growth, path in (
        (ONE, "instances?service=s1&"),
        (ONE, "health/service/s1?"),
        (ALL, "health/service/large?"),
        (ALL, "services?"),
        (ALL, "catalog/services?"),
    ):
        yield _get(growth, f"/v1/{path}dc={CLUSTER}", *programs)


def dns_cases() -> Iterator[Case]:
    """Yield the cases of the DNS door."""

    def ask(name: str, kind: str, changed: str, world: World) -> Step:
        query = dns.message.make_query(f"{name}.consul", kind, use_edns=0, payload=1_232)
        exchange = partial(dns.query.udp, timeout=PATIENCE, port=world.dns_port)
        if not changed:
            return partial(exchange, query, "127.0.0.1")
        service, instance = changed.split("/")
        probe = dns.message.make_query(f"{instance}.{service}.instance.consul", "SRV")

        def step() -> None:
            world.change(changed)
            wait_until(lambda: exchange(probe, "127.0.0.1").answer[0][0].port == world.port)
            exchange(query, "127.0.0.1")

        return step

    for growth, name, kind, changed in (
        (ONE, "s1.service", "A", ""),
        (ONE, "none.service", "A", ""),
        (ONE, "a.node", "A", ""),
        (ONE, "s2.service", "SRV", "s2/i4"),
        (ALL, "blue.large.service", "SRV", "large/i0"),
        (ALL, "t0.tagged.service", "A", "tagged/i0"),
    ):
        title = f"{name} {kind}, after a change" if changed else f"{name} {kind}"
        yield Case(title, growth, ("dns",), partial(ask, name, kind, changed))


def xds_cases() -> Iterator[Case]:
    """Yield the cases of the xDS door."""

    def follow(name: str, changed: str, world: World) -> Step:
        client = world.case.enter_context(Ads(world.xds_address))
        client.ask(ENDPOINTS, name)
        return lambda: (world.change(changed), client.receive())

    def subscribe(world: World) -> Step:
        address, names = world.xds_address, _small_services(world)

        def step() -> None:
            with closing(Ads(address)) as client:
                client.ask(CLUSTERS)
                client.subscribe(ENDPOINTS, *names)
                missing = set(names)
                while missing:
                    missing -= client.receive().resources.keys()

        return step

    yield Case("a change of a service", ONE, ("xds",), partial(follow, "s2", "s2/i4"))
    yield Case("a change of large", ALL, ("xds",), partial(follow, "large", "large/i0"))
    yield Case("a change of t0.tagged", ALL, ("xds",), partial(follow, "t0.tagged", "tagged/i0"))
    yield Case("Envoy subscribes to all", ALL, ("xds",), subscribe)


def library_cases() -> Iterator[Case]:
    """Yield the cases of both clients, and of the adapters."""

    def call(line: str, world: World) -> Step:
        application = world.application

        def step() -> None:
            before = len(application.lines)
            print(line, file=application.process.stdin, flush=True)
            application.line("^done$", after=before)

        return step

    small = ("list", "get", "resolve", "wait", "why_instance", "presence", "broadcast")
    growths = dict.fromkeys(small, ONE) | dict.fromkeys(
        ("list-all", "services", "members", "status"), ALL
    )
    lines = {
        f"{kind} {name}": it for kind in ("Disco", "AsyncDisco") for name, it in growths.items()
    }
    lines |= {f"adapter {it}": ONE for it in ("httpx", "requests", "channels", "socketio")}
    for line, growth in lines.items():
        yield Case(line, growth, ("application", "agent"), partial(call, line))


def command_cases() -> Iterator[Case]:
    """Yield the cases of `discoctl`."""

    def command(line: str, world: World) -> Step:
        (world.directory / "s1.j2").write_text('{{ service("s1") | map("hostport") | join }}')
        return partial(world.discoctl, *line.replace("DIR", str(world.directory)).split())

    for line in (
        *("list s1", "get s1/i2", "resolve s1", "wait s1", "why s1/i2", "history --service s1"),
        *("history --limit 20", "at -1ms list s1", "render DIR/s1.j2 - --once", "presence room:1"),
        *("run new -- true", "status", "why s1"),
    ):
        yield Case(line, ONE, ("agent",), partial(command, line))
    for line in (
        *("list", "list -o json", "services", "members", "watch --count 0", "history -o json"),
        *("at -1ms list", "sd prometheus", "dashboard --out -", "metrics", "lookups"),
        *("why large", "services --all"),
    ):
        yield Case(line, ALL, ("agent",), partial(command, line))
    yield Case("init", ONE, (), _init)
    yield Case("sd prometheus --file, a change", ALL, ("sd",), _targets_file)
    yield Case("wait --count, while a fifth registers", ALL, (), _wait_for_many)


def _init(world: World) -> Step:
    def step() -> Usage:
        file = world.directory / f"{next(world.numbers)}" / "agent.toml"
        file.parent.mkdir()
        return world.discoctl("init", file, "--bind", "127.0.0.1:7900")

    return step


def _targets_file(world: World) -> Step:
    file = world.directory / "targets.json"
    words = ["--socket", world.a.socket, "sd", "prometheus", "--file", str(file)]
    world.run("sd", [*world.code.command("discoctl"), *words], within=world.case)
    wait_until(file.exists)

    def step() -> None:
        before = file.stat().st_mtime_ns
        world.change()
        wait_until(lambda: file.stat().st_mtime_ns != before)

    return step


def _wait_for_many(world: World) -> Step:
    def sockets() -> set[str]:
        files = Path(f"/proc/{world.pids['agent']}/fd").iterdir()
        return {it for it in map(os.path.realpath, files) if "socket:" in it}

    def step() -> Usage:
        service, count, before = f"many{next(world.numbers)}", world.size // 5, sockets()
        waiting = world.launch("wait", service, "--count", count)
        wait_until(lambda: sockets() - before)
        world.register(load.record(it, service) for it in range(count))
        usage = usage_of(waiting)
        world.at_a.pipeline(
            [load.request(1, "deregister", id=f"{service}/instance-{it}") for it in range(count)]
        )
        return usage

    return step


def key_cases() -> Iterator[Case]:
    """Yield the rotation of the cluster key, which needs a cluster without synthetic nodes."""

    def rotation(world: World) -> Step:
        world.add_peer()

        def use(key: ClusterKey) -> Usage:
            return world.discoctl("keys", "use", key.fingerprint)

        def step() -> Usage:
            key, file = ClusterKey.new(), world.directory / f"{next(world.numbers)}.key"
            write_new(file, key)
            commands = [world.discoctl("keys", "install", file), use(key), use(KEY)]
            commands.append(world.discoctl("keys", "remove", key.fingerprint))
            return Usage(sum(it.cpu for it in commands), 0, max(it.peak for it in commands))

        return step

    yield Case("keys install, use, use, remove", ONE, ("agent",), rotation)


def traffic_cases() -> Iterator[Case]:
    """Yield the cases of traffic rules, for the measured node: synthetic ones apply none."""

    def switch(selector: str, world: World) -> Step:
        def step() -> Usage:
            pause = world.discoctl("traffic", "pause", *selector.split(), "--force")
            resume = world.discoctl("traffic", "resume", *selector.split())
            return Usage(pause.cpu + resume.cpu, 0, max(pause.peak, resume.peak))

        return step

    def under_rules(prepare: Callable[[World], Step], world: World) -> Step:
        for number in range(world.size // 100):
            selector = {"service": f"s{number + 10}", "node": "a", "wait_ms": 0}
            change = partial(world.at_a.question, "change-traffic", **selector)
            change(action="pause", force=True, in_advance=True)
            world.case.callback(change, action="resume")
        return prepare(world)

    for growth, selector in ((ONE, "s1 --node a"), (ALL, "large"), (ALL, "--node a")):
        yield Case(f"pause, resume {selector}", growth, ("agent",), partial(switch, selector))
    for name, prepare in (("/v1/traffic", _shared_rules), ("/v1/traffic, changed", _changed_rule)):
        title, programs = f"{name}, a rule for each node", ("http", "agent")
        yield Case(title, ALL, programs, partial(under_rules, prepare))
    for name, prepare in (
        ("an update", lambda world: world.change),
        ("traffic list", lambda world: partial(world.discoctl, "traffic", "list")),
        ("doctor", lambda world: partial(world.at_a.question, "examine")),
    ):
        yield Case(f"{name}, a rule for each node", ALL, ("agent",), partial(under_rules, prepare))
    yield Case("traffic, 50 rules for large", ALL, ("agent",), _rules_of_large)


def _rules_of_large(world: World) -> Step:
    for tag in ("blue", *(f"t{it}" for it in range(49))):
        selector = {"service": "large", "tags": [tag], "wait_ms": 0}
        change = partial(world.at_a.question, "change-traffic", **selector)
        change(action="weight", weight=2, in_advance=True)
        world.case.callback(change, action="unweight")
    return partial(world.at_a.question, "traffic")


def _shared_rules(world: World) -> Step:
    return partial(world.http.ask, "/v1/traffic")


def _changed_rule(world: World) -> Step:
    """Change a rule that selects nothing in `large`, and poll as the dashboard does."""
    selector = {"service": "large", "tags": ["none"], "wait_ms": 0}
    change, door = partial(world.at_a.question, "change-traffic", **selector), world.http
    world.case.callback(change, action="resume")

    def step() -> None:
        reason = f"change {next(world.numbers)}."
        change(action="pause", reason=reason, force=True, in_advance=True)
        wait_until(lambda: load.pause(POLL_SECONDS) or reason.encode() in door.ask("/v1/traffic"))

    return step


CASES = {
    "keys": key_cases,
    "http": http_cases,
    "consul": consul_cases,
    "dns": dns_cases,
    "xds": xds_cases,
    "library": library_cases,
    "discoctl": command_cases,
    "remote": remote_cases,
    "traffic": traffic_cases,
}
