"""Every kind of work of an agent. Each function yields the name of a piece before it does it."""

import signal
import subprocess
import sys
import time

import msgpack

from discoagent.model.check import Check
from discoagent.model.cluster_key import ClusterKey
from discoagent.model.presence import Tracked
from tests.agent.keyed import KEY
from tests.agent.users import codes
from tests.ports import free_port
from tests.processes import Running
from tests.waiting import wait_until

NOBODY = 65_534
STATIC = ["static"]
FAST = {"interval": "100ms", "timeout": "5s"}
TTL = Check.ttl("1h", id="own").packed()
# In an order in which each succeeds. The functions below use the other operations.
REQUESTS = [
    *((it, {}) for it in ("hello", "ping", "status", "members", "services", "datacenters")),
    ("register", {"service": "web", "id": "w1", "port": 80, "lifetime": ["lease", 600_000]}),
    ("renew", {"id": "w1"}),
    ("update", {"id": "w1", "tag": ["new"], "address": "localhost"}),
    ("add-check", {"id": "w1", "check": TTL}),
    ("ttl", {"id": "w1", "word": "pass"}),
    ("get", {"id": "w1"}),
    ("list", {"filter": 'service == "web" and port > 1'}),
    ("change-traffic", {"action": "weight", "service": "web", "weight": 2, "for_ms": 60_000}),
    ("traffic", {}),
    ("report-lookups", {"via": "socket", "rows": [["unknown", 0, 1, 1]]}),
    ("lookups", {"unknown_names": True}),
    ("take-turn", {"keep": {"web": 1_000}}),
    ("checks", {}),
    ("remove-check", {"id": "w1", "check": "own"}),
    ("maint", {"on": True, "for_ms": 60_000}),
    ("drain", {"id": "w1"}),
    ("maint", {"on": False}),
    ("add-node-check", {"check": TTL}),
    ("node-ttl", {"word": "warn"}),
    ("node-checks", {}),
    ("remove-node-check", {"check": "own"}),
    ("deregister", {"id": "w1"}),
    ("history", {"id": "w1"}),
    ("history", {"ended": "services"}),
    ("why", {"node": "a"}),
    ("presence", {"topic": "room"}),
    ("topics", {}),
    ("broadcast", {"topic": "room", "event": "said"}),
    ("seen", {"wait_ms": 5_000}),
    ("converged", {"wait_ms": 5_000}),
    ("log-level", {"level": "debug"}),
    ("door-troubles", {"door": "dns", "troubles": [["it is slow", "wait"]]}),
    *((it, {}) for it in ("settings", "keys", "reload", "examine")),
]
MISTAKES = [
    ("lsit", {}),
    ("list", {"filter": "sevice == web"}),
    ("list", {"filter": "port >"}),
    ("list", {"dc": "nowhere"}),
    ("get", {"id": "nothing"}),
    ("register", {"service": "a b"}),
    ("register", {"service": "web", "address": "\N{SNOWMAN}..example"}),
    ("register", {"service": "web", "checks": [{"kind": "http", "target": "ftp://a/"}]}),
    ("watch", {"token": "nonsense"}),
    ("change-keys", {"action": "install", "key": "nonsense"}),
]
SERVICE_FILES = {
    "db.toml": '[[service]]\nname = "db"\nuser = "nobody"\ncheck = { exec = ["true"] }\n',
    "mail.json": '{"service": {"name": "mail", "check": {"args": ["true"], "interval": "1s"}}}',
    "cache.hcl": 'service {\n  name = "cache"\n  check { ttl = "30m" }\n}\n',
}


def requests(host):
    for operation, arguments in REQUESTS:
        yield operation
        host.raw.ask(operation, **arguments)
    yield "at"
    host.raw.ask("at", ms=time.time_ns() // 1_000_000)
    for operation, arguments in MISTAKES:
        yield f"the mistake {operation} {arguments}"
        host.raw.refusal(operation, **arguments)
    yield "a frame that is no request"
    host.raw.socket.send(msgpack.packb("nonsense"))
    host.raw.ask("ping")


def streams(host):
    raw = host.raw
    yield "a watch, a listener and a monitor"
    events = raw.watch(topics=[], filter='service != "other"')
    token = events.until(lambda it: it.kind == "synced").token
    opened = [raw.send("listen", topics=["room"]), raw.send("monitor", level="debug")]
    raw.ask("log-level", level="debug")  # a line for the monitor
    yield "multiplexed streams"
    for kind, position in (("watch", {"token": host.token or token}), ("listen", {"resume": 1})):
        opened.append(stream := raw.send("multiplex", kind=kind))
        raw.answer_to(stream)
        raw.ask("subscribe", stream=stream, topics=["room", "idle"], **position)
        raw.ask("unsubscribe", stream=stream, topics=["idle"])
    yield "presence"
    meta = Tracked.from_row(raw.ask("track", topic="room", key="alice")["row"])
    raw.ask("retrack", topic="room", id=meta.id, meta={"away": True})
    raw.ask("untrack", topic="room", id=meta.id)
    raw.ask("broadcast", topic="room", event="said", payload={"text": "hello"})
    yield "the end of a process and of a lease"
    with Running(["sleep", "600"]) as owner:
        raw.register("job", lifetime=["process", owner.process.pid])
    raw.register("lease", lifetime=["lease", 1_000])
    wait_until(lambda: not raw.list("job", "lease"))
    for number in (*opened, events.number):
        raw.ask("cancel", watch=number)
        raw.answer_to(number)
    yield "a watch that resumes"
    assert raw.watch(topics=[], token=host.token or token).until(lambda it: it.kind == "synced")
    host.token = token  # the next agent reads the events since then from its disk


def checks_of(web, tls, grpc, grpc_tls):
    """Return each kind of check on these ports, and whether it passes."""
    found = [(Check.exec(["true"], **FAST), True)]
    found += [(Check.exec(["/no/program"], **FAST), False)]
    found += [(Check.tcp("db.invalid:1", **FAST), False)]
    for at in ("127.0.0.1", "localhost"):
        secure, trusting = f"https://{at}:{tls}/ui", {**FAST, "tls_skip_verify": True}
        found += [
            (Check.tcp(f"{at}:{web}", **FAST), True),
            (Check.http(f"http://user:secret@{at}:{web}/ui", **FAST), True),
            (Check.http(secure, **trusting), True),
            (Check.http(secure, **FAST), False),  # no CA of the system has signed it
            (Check.grpc(f"{at}:{grpc}", **FAST), True),
            (Check.grpc(f"{at}:{grpc_tls}", tls=True, **trusting), True),
            (Check.grpc(f"{at}:{grpc_tls}", tls=True, **FAST), False),
        ]
    return found


def checks(host, door):
    """`door` is an HTTP door with TLS."""
    yield "the start of a gRPC server"
    argv = [sys.executable, "-m", "tests.agent.health.grpc_server"]
    with Running(argv, stdin=subprocess.PIPE) as grpc:
        ports = grpc.line(r"ports (\d+) (\d+)").groups()
        for check, passes in checks_of(door.port, door.tls_port, *ports):
            yield f"the check {check}"
            host.raw.register("checked", checks=[check.packed()])
            details = wait_until(lambda: _after_a_run(host))
            assert (details["failures"] == 0) == passes, details
            host.raw.ask("deregister", id="checked")
        yield "a check of a port"
        owner = ["process", grpc.process.pid]
        host.raw.register("checked", port=int(ports[0]), verify=True, lifetime=owner)
    with Running(["sleep", "600"]) as early:  # which does not listen yet
        owner = ["process", early.process.pid]
        host.raw.register("checked", port=free_port(), verify=True, lifetime=owner, id="early")
        wait_until(lambda: _after_a_run(host, "early"))


def _after_a_run(host, name="checked"):
    (details,) = host.raw.ask("get", id=name)["checks"]
    return details["ago_ms"] is not None and details


def users(host):
    yield "a policy with names"
    names = ["nobody", "@nogroup", "no-such-user"]
    policy = {"register": {'"own*"': names, "db": ["root"]}, "broadcast": {"room": names}}
    host.reload(policy=policy | {"operators": ["@root"], "maintainers": names})
    yield "the requests of another user"
    check = Check.exec(["true"], **FAST).packed()
    asked = [
        ("register", {"service": "own", "lifetime": STATIC, "checks": [check]}),
        ("broadcast", {"topic": "room", "event": "said"}),
        ("node-checks", {}),
        ("register", {"service": "db"}),
        ("reload", {}),
    ]
    assert codes(host, NOBODY, *asked) == [0, 0, 0, 4, 4]
    wait_until(lambda: host.raw.list("own", usable=True))
    host.raw.ask("deregister", id="own")


def files(host):
    directory = host.directory / "services.d"
    for name, text in SERVICE_FILES.items():
        yield f"the service file {name}"
        (directory / name).write_text(text)
        host.reload()
    wait_until(lambda: len(host.raw.list("db", "mail", usable=True)) == 2)
    yield "files with mistakes"
    (directory / "wrong.toml").write_text("[[service]]\nnam = 1\n")
    assert host.raw.ask("reload")["problems"]
    (directory / "wrong.toml").unlink()
    host.configure(lables={})
    assert host.raw.ask("reload")["problems"]
    del host.settings["lables"]
    yield "SIGHUP"
    host.configure(labels={"zone": "new"})
    host.agent.signal(signal.SIGHUP)
    wait_until(lambda: host.raw.ask("settings")["settings"]["labels"])


def cluster(host):
    raw = host.raw
    yield "a peer that joins"
    peer = host.start_peer()
    with peer.raw() as there:
        there.register("far", lifetime=STATIC)
        wait_until(lambda: raw.list("far"))
        yield "a broadcast of a peer"
        listener = raw.send("listen", topics=["news"])
        raw.answer_to(listener)
        there.ask("broadcast", topic="news", event="said")
        raw.answer_to(listener)
    yield "join"
    raw.ask("join", addresses=[peer.bind, f"localhost:{free_port()}"], wait_ms=300)
    yield "sources of seeds"
    host.reload(join=["beacon", "seeds.invalid:7800", f"exec=echo {peer.bind}"])
    wait_until(lambda: any(it["found"] for it in raw.ask("status")["join"]))
    yield "a gateway"
    host.reload(gateway=host.start_west())
    with host.west.raw() as there:
        there.register("abroad", lifetime=STATIC)
        wait_until(lambda: all(not it["error"] for it in raw.ask("datacenters")["datacenters"]))
        assert raw.list("abroad", dc="west", wait_ms=10_000)
        assert raw.list("abroad", failover=True)
        wait_until(lambda: not there.ask("datacenters")["datacenters"][1]["error"])
        assert there.list("far", dc="east", wait_ms=10_000)
    host.reload()
    yield "doctor with a peer and a gateway"
    raw.ask("examine")
    yield "a peer that restarts"
    peer.stop()
    peer = host.start_peer()
    wait_until(lambda: raw.states()["b"] == "alive")
    yield from _keys(host)
    yield "a peer that dies"
    peer.kill()
    wait_until(lambda: raw.states()["b"] == "down")
    raw.ask("why", node="b")
    raw.ask("forget", node="b")
    host.reload(join=[])


def _keys(host):
    new = ClusterKey.new()
    steps = {"install": new.word, "use": new.fingerprint}
    for action, key in {**steps, "remove": KEY.fingerprint}.items():
        yield f"keys {action}"
        change = {"action": action, "key": key}
        wait_until(lambda change=change: not host.raw.ask("change-keys", **change)["lagging"])
