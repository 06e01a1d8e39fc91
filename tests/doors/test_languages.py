"""The recipes of `languages.md` as they are printed, run by Node.js, Go and PM2.

All run on a host without a route out, which also keeps PM2 from asking for its latest version.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from tests.agent.harness import scratch_directory
from tests.doors.programs import ProgramHost, get, missing
from tests.manual.documents import MANUAL
from tests.npm import MODULES, environment_with
from tests.processes import Running, write_discoctl
from tests.waiting import DEADLINE, wait_until

pytestmark = [
    pytest.mark.doors,
    pytest.mark.skipif(bool(lacks := missing("node", "haproxy")), reason=f"missing: {lacks}"),
]

NODE_SERVER = """
import { createServer } from "node:http";
import { once } from "node:events";
const server = createServer((_, response) => response.end("hello")).listen(0);
await once(server, "listening");
RECIPE
console.log(`goes on at ${port}`);
"""
GO_SERVER = """
package main
import ("fmt"; "log"; "net"; "os"; "os/exec"; "strconv")
func main() {
    listener, _ := net.Listen("tcp", ":0")
    RECIPE
    fmt.Println("goes on at", port)
    listener.Accept()
}
"""
# Says in which state its instance is when the signal arrives.
STOPPED_BY_PM2 = """
const { execFileSync } = require("node:child_process");
const server = require("node:http").createServer((_, response) => response.end("hello"));
server.listen(8080);
process.on("SIGINT", () => {
  const [{ state }] = JSON.parse(execFileSync("discoctl", ["list", "--all", "-o", "json"]));
  require("node:fs").writeFileSync("state-at-signal", state);
  server.close();
});
"""
CALLS_BY_DNS = """
for (;;) {
  console.log(await (await fetch("http://shop.service.consul:8080")).text());
  await new Promise((resolve) => setTimeout(resolve, 20));
}
"""
# These answer slowly, so that each stop meets open requests. They get their port in PORT.
NODE_SERVICE = """
const answer = (_, response) => setTimeout(() => response.end(`node ${process.env.PORT}`), 20);
const server = require("node:http").createServer(answer).listen(process.env.PORT);
process.on("SIGTERM", () => server.close());
"""
GO_SERVICE = """
package main
import ("context"; "fmt"; "net/http"; "os"; "os/signal"; "syscall"; "time")
func main() {
    stop, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
    http.HandleFunc("/", func(response http.ResponseWriter, _ *http.Request) {
        time.Sleep(20 * time.Millisecond)
        fmt.Fprint(response, "go ", os.Getenv("PORT"))
    })
    server := http.Server{Addr: ":" + os.Getenv("PORT")}
    go server.ListenAndServe()
    <-stop.Done()
    server.Shutdown(context.Background())
}
"""
NODE_CALLER = "for (;;) { RECIPE console.log(response.status, await response.text()); }"
GO_CALLER = """
package main
import ("fmt"; "io"; "log"; "net/http")
func main() {
    for {
        RECIPE
        if err != nil { log.Fatal(err) }
        body, _ := io.ReadAll(response.Body)
        fmt.Println(response.StatusCode, string(body))
    }
}
"""


def recipe(heading, language):
    """Return the first block in this language below a heading."""
    page = (MANUAL / "languages.md").read_text(encoding="utf-8")
    section = page.partition(f"## {heading}\n")[2].partition("\n## ")[0]
    return re.search(rf"(?ms)^```{language}\n(.*?)^```", section)[1]


@pytest.fixture
def host():
    with scratch_directory() as directory, ProgramHost(directory) as running:
        write_discoctl(directory / "bin")
        yield running


def start(host, *argv, **variables):
    """Start a program in the host's directory, with `discoctl` on its path."""
    path = f"{host.directory}/bin:{os.environ['PATH']}"
    command = host.lab.command(1, ["env", "-C", str(host.directory), *map(str, argv)])
    return Running(command, {"PATH": path, **variables})


def node_program(host, source):
    (host.directory / "program.mjs").write_text(source)
    return ["node", "program.mjs"]


def go_program(host, source, name="program"):
    if shutil.which("go") is None:
        pytest.skip("missing: ['go']")
    (host.directory / f"{name}.go").write_text(source)
    offline = {"CGO_ENABLED": "0", "GOTOOLCHAIN": "local", "GOPROXY": "off"}
    argv = ["go", "build", f"{name}.go"]
    subprocess.run(argv, cwd=host.directory, env=os.environ | offline, check=True)
    return [f"./{name}"]


@contextmanager
def agent_away(host):
    """Move the agent's socket out of its place."""
    socket = host.lab.path(1, "/run/discoagent/agent.sock")
    pid = host.disco.status()["pid"]
    os.kill(pid, signal.SIGSTOP)  # or it would put the socket back
    os.rename(socket, f"{socket}.away")
    try:
        yield
    finally:
        os.rename(f"{socket}.away", socket)
        os.kill(pid, signal.SIGCONT)


@pytest.mark.timeout(10 * DEADLINE)  # Go compiles its standard library first
@pytest.mark.parametrize(
    ("language", "frame", "build"),
    [
        ("js", NODE_SERVER, node_program),
        pytest.param("go", GO_SERVER, go_program, marks=pytest.mark.release_only),
    ],
    ids=["node", "go"],
)
def test_a_program_registers_itself_also_while_the_agent_is_away(host, language, frame, build):
    argv = build(
        host, frame.replace("RECIPE", recipe("Register from inside the program", language))
    )

    def ports():
        return {it.port for it in host.disco.list("orders")}

    def port_of(program):
        return int(program.line(r"goes on at (\d+)")[1])

    with start(host, *argv) as first:
        wait_until(lambda: ports() == {port_of(first)})
    wait_until(lambda: not ports())

    with agent_away(host):
        second = start(host, *argv)
        port = port_of(second)
        second.line("^discoctl: .*background")
    with second:
        wait_until(lambda: ports() == {port})
    wait_until(lambda: not ports())


def test_a_program_follows_changes_also_after_the_agent_has_lost_its_state(host):
    shown = "setInterval(() => console.log(`has ${[...instances.keys()].sort()}.`), 20);"
    argv = node_program(host, recipe("Follow changes", "js") + shown)

    def register(number):
        with start(
            host, "discoctl", "register", "orders", "--port=80", "--static", "--id", number
        ) as it:
            assert it.code() == 0, it.lines

    register(1)
    with start(host, *argv) as program:

        def has(names):
            program.line(f"^has {names}[.]$", after=len(program.lines))

        has("1@a")
        register(2)
        has("1@a,2@a")
        host.disco.drain("orders/1")
        has("2@a")
        shutil.rmtree(host.directory / "state")
        host.restart_agent()
        register(3)
        has("3@a")
        (watch,) = children_of(program.process.pid)
        os.kill(watch, signal.SIGTERM)

        assert program.code() == 1


def children_of(pid):
    with open(f"/proc/{pid}/task/{pid}/children", encoding="ascii") as listed:
        return list(map(int, listed.read().split()))


def test_pm2_stops_the_server_after_the_drain(host):
    environment_with("pm2")
    (host.directory / "ecosystem.config.js").write_text(recipe("PM2", "js"))
    (host.directory / "server.js").write_text(STOPPED_BY_PM2)
    home = {"PM2_HOME": str(host.directory / "pm2"), "PM2_DISABLE_VERSION_CHECK": "1"}
    pm2 = partial(start, host, MODULES / "pm2/bin/pm2", PM2_PROGRAMMATIC="true", **home)

    with (
        pm2("start", "ecosystem.config.js", "--no-daemon") as daemon,
        host.disco.watch("orders", timeout=DEADLINE) as events,
    ):
        next(it for it in events if it.instance and it.instance.state == "passing")
        with pm2("stop", "orders") as stop:
            assert next(it for it in events if it.kind == "updated").cause == "drained"
            assert host.inside(partial(get, 8080)) == "hello"
            assert stop.code() == 0, stop.lines

        assert next(events).cause in ("exit:0", "exit")
        assert (host.directory / "state-at-signal").read_text() == "draining"
        daemon.signal(signal.SIGINT)
        daemon.code()


def test_a_caller_by_dns_follows_a_pause_only_with_a_new_connection(host):
    host.start(sys.executable, "-m", "discoagent.doors.dns", "--listen", "127.0.0.1:53")
    host.bind("nameserver 127.0.0.1\n", "/etc/resolv.conf")
    argv = node_program(host, CALLS_BY_DNS)

    def add(colour, address):
        host.serve(address, 8080)
        host.disco.register("shop", id=colour, tags=[colour], address=address, port=8080, ttl="1h")

    def resolves_to(address):
        script = "getent ahostsv4 shop.service.consul | cut -d' ' -f1 | uniq"
        return host.lab.run(1, ["sh", "-c", script]).split() == [address]

    add("blue", "127.0.0.2")
    wait_until(lambda: resolves_to("127.0.0.2"))
    with start(host, *argv) as kept:
        kept.line(".+")
        add("green", "127.0.0.3")
        host.disco.pause_traffic("shop", tag="blue")
        wait_until(lambda: resolves_to("127.0.0.3"))
        calls = len(kept.lines)
        with start(host, *argv) as new:
            assert new.line(".+")[0] == "127.0.0.3:8080"
        wait_until(lambda: len(kept.lines) > calls + 10)

        assert set(kept.lines) == {"127.0.0.2:8080"}


def test_npm_test_runs_beside_an_empty_cluster(host):
    test = "discoctl run orders --port 80 -- discoctl wait orders -o name && exit 9"
    (host.directory / "package.json").write_text(json.dumps({"scripts": {"test": test}}))

    with start(host, "sh", "-c", recipe("Test with `discoctl dev`", "sh")) as tests:
        assert tests.code() == 9, tests.lines
        assert "orders/orders-80@dev-1" in tests.lines


@pytest.mark.release_only
@pytest.mark.timeout(10 * DEADLINE)
def test_services_in_both_languages_are_deployed_under_calls_from_both(host):
    host.lab.name_addresses(1, [("127.0.0.1", "orders.localhost")])
    (host.directory / "server.js").write_text(NODE_SERVICE)
    programs = {"node": "node server.js", "go": go_program(host, GO_SERVICE, "server")[0]}
    callers = [
        build(host, frame.replace("RECIPE", recipe("Call a service", language)))
        for language, frame, build in (
            ("js", NODE_CALLER, node_program),
            ("go", GO_CALLER, go_program),
        )
    ]
    with ExitStack() as stack:
        dev = stack.enter_context(start(host, "discoctl", "dev", "1", "--no-demo", "--proxy"))
        socket = dev.line("DISCO_SOCKET=(.*)")[1]
        dev.line("^ready$")

        def run(language, port):
            command = recipe("Start a service", "sh").replace("8080", port)
            command = command.replace("node server.js", programs[language])
            service = start(host, "sh", "-c", f"exec {command}", DISCO_SOCKET=socket, PORT=port)
            return stack.enter_context(service)

        def stop(program):
            program.signal(signal.SIGTERM)
            assert program.code() == 0, program.lines

        old = {"node": run("node", "8080"), "go": run("go", "8081")}
        wait_until(lambda: host.inside(partial(get, 8400, "/orders/")).startswith(tuple(old)))
        loads = [stack.enter_context(start(host, *it)) for it in callers]
        for language, former, port in (("node", "8080", "8082"), ("go", "8081", "8083")):
            run(language, port)
            for load in loads:
                load.line(f"{language} {former}")
                load.line(f"{language} {port}")
            stop(old[language])
        for load in loads:
            load.line("^200 ", after=len(load.lines) + 10)
            load.kill()
            assert {it.split()[0] for it in load.lines} == {"200"}
        stop(dev)
