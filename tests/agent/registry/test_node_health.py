"""The maintenance and the checks of a node: their effect on its instances, and their storage."""

import asyncio
import re
import signal
import socket
from types import SimpleNamespace

import pytest

from discoagent.agent.local_api.operations import parse_call
from discoagent.agent.local_api.replies import Caller
from discoagent.agent.registry import node_changes
from discoagent.client import Disco
from discoagent.config.policy import Policy
from discoagent.core.entry import Kind
from discoagent.core.limits import BODY_BYTES_MAX, NODE_CHECKS_MAX
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check
from tests.agent.harness import STEADY, Cluster, Raw, scratch_directory, start_agent
from tests.agent.local_world import ME, in_world
from tests.agent.registry.test_maintenance import STATIC, drain, maint, of
from tests.agent.users import OWNER, STRANGER, as_user, codes
from tests.house.project import ROOT
from tests.waiting import DEADLINE, wait_until

DISK = Check.ttl("1h", id="disk", name="Disk", notes="of /var", initial="passing").packed()


async def ask(world, operation, **arguments):
    """Execute an operation of the registry, and wait for its answer."""
    answered = asyncio.get_running_loop().create_future()

    def answer(_, body):
        answered.set_result(body)

    call = parse_call(operation, arguments)
    handlers = world.registry.handlers(SimpleNamespace(answer=answer, answer_change=answer))
    handlers[type(call)](Caller(b"", 1, ME), call)
    return await answered


def instances(world):
    return {it.id: of(it) for it in world.replica.own if it.kind is Kind.SERVICE}


def states(world):
    return {name: it.state for name, it in instances(world).items()}


def test_maintenance_covers_later_and_repeated_registrations():
    async def story(world):
        ttl = Check.ttl("1h", initial="warning").packed()
        world.ask("register", service="web", checks=[ttl], **STATIC)
        (web,) = maint(world, reason="disk")
        assert web.maint == web.node_maint == {"reason": "disk", "until": None}
        assert (web.own_maint, web.reason) == (None, "maint: disk")
        assert web.checks[0]["state"] == "warning"

        assert world.ask("register", service="web", checks=[ttl], **STATIC) == web
        assert world.ask("register", service="web", tags=["v2"], checks=[ttl], **STATIC).maint
        assert world.ask("register", service="late", id="late").state == "maint"
        assert world.queries.members()[0]["maint"] == web.maint

        maint(world, on=False)
        assert states(world) == {"web": "warning", "late": "passing"}
        assert world.queries.members()[0]["maint"] is None

    in_world(story)


def test_ending_one_maintenance_leaves_the_other():
    async def story(world):
        for name in ("web", "db", "old"):
            world.ask("register", service=name, **STATIC)
        maint(world, id="web", reason="deploy")
        drain(world, id="old")
        maint(world, reason="disk")
        web = instances(world)["web"]
        assert (web.maint["reason"], web.node_maint["reason"]) == ("deploy", "disk")
        assert maint(world, id="db", on=False)[0].state == "maint"

        maint(world, on=False, node_only=True)
        assert states(world) == {"web": "maint", "db": "passing", "old": "draining"}
        maint(world)
        maint(world, on=False)
        assert states(world) == {"web": "maint", "db": "passing", "old": "passing"}
        with pytest.raises(InvalidRequest, match="node_only"):
            maint(world, id="web", node_only=True)

    in_world(story)


def test_the_maintenance_of_the_node_ends_in_time():
    async def story(world):
        world.ask("register", service="web", **STATIC)
        maint(world, for_ms=100)
        await world.event(3)

        assert states(world) == {"web": "passing"}
        assert world.queries.members()[0]["maint"] is None

    in_world(story)


def test_a_check_counts_for_each_instance():
    async def story(world):
        world.ask("register", service="web", **STATIC)
        await ask(world, "add-node-check", check=DISK)
        await ask(world, "node-ttl", word="fail", note="full")
        await ask(world, "add-node-check", check=DISK)  # changes nothing
        late = world.ask("register", service="late", **STATIC)

        assert states(world) == {"web": "critical", "late": "critical"}
        assert (late.checks, late.reason) == ((), "node check disk: its owner reported critical")
        assert late.node_checks[0].items() >= {"name": "Disk", "notes": "of /var"}.items()
        assert [word for _, word in world.story()[1:]] == ["updated", "check", "registered"]
        assert (await ask(world, "node-checks"))["checks"][0]["output"] == "full"
        assert "full" not in repr((world.queries.members(), late))

        maint(world)
        assert {it.state for it in maint(world, on=False)} == {"critical"}
        await ask(world, "node-ttl", word="warn", check="disk")
        assert set(states(world).values()) == {"warning"}
        assert await ask(world, "remove-node-check", check="disk") == {"checks": []}
        assert {(it.state, it.node_checks) for it in instances(world).values()} == {("passing", ())}

    in_world(story)


def test_the_agent_runs_a_check_once_for_all_instances():
    async def story(world):
        world.ask("register", service="web", **STATIC)
        with socket.create_server(("127.0.0.1", 0)) as listener:
            at = f"127.0.0.1:{listener.getsockname()[1]}"
            check = Check.tcp(at, interval=0.1, timeout=5, fall=1, id="gateway")
            await ask(world, "add-node-check", check=check.packed())
            await world.event(3)
            assert states(world) == {"web": "passing"}
        await world.event(4)

        assert states(world) == {"web": "critical"}
        assert "target" not in instances(world)["web"].node_checks[0]
        assert world.queries.members()[0]["checks"][0]["target"] == at

    in_world(story)


def test_refusals_name_their_cause():
    async def story(world):
        for check, cause in (
            (Check.ttl("1h"), "needs an id"),
            (Check.tcp(id="x"), "a node has no port"),
        ):
            with pytest.raises(InvalidRequest, match=cause):
                await ask(world, "add-node-check", check=check.packed())
        with pytest.raises(InvalidRequest, match="no ttl check"):
            await ask(world, "node-ttl", word="pass")
        for number in range(NODE_CHECKS_MAX):
            await ask(world, "add-node-check", check=DISK | {"id": f"{number}"})
        with pytest.raises(InvalidRequest, match=f"at most {NODE_CHECKS_MAX} checks"):
            await ask(world, "add-node-check", check=DISK)
        with pytest.raises(InvalidRequest, match="name one"):
            await ask(world, "node-ttl", word="pass")
        with pytest.raises(InvalidRequest, match="no check 'disk'; it has 0, 1"):
            await ask(world, "remove-node-check", check="disk")

    in_world(story)


def test_the_largest_instance_still_fits():
    """Peers would drop a larger body, and with it all later changes of this node."""

    async def story(world):
        meta = {f"key{it}": "x" * 1_000 for it in range(16)}
        world.ask("register", service="before", meta=meta, **STATIC)
        for number in range(NODE_CHECKS_MAX):
            await ask(world, "add-node-check", check=DISK | {"id": f"{number}", "notes": "n" * 700})
        await ask(world, "node-ttl", word="fail", check="7")
        after = world.ask("register", service="after", meta=meta, **STATIC)
        assert states(world) == {"before": "critical", "after": "critical"}
        assert [it["id"] for it in after.node_checks] == ["7"]

        maint(world, id="after", reason="r" * 256)
        maint(world, reason="n" * 256)
        sizes = [len(it.body) for it in world.replica.own if it.kind is Kind.SERVICE]
        assert max(sizes) <= BODY_BYTES_MAX
        assert world.ask("update", id="before", tag=["v2"]).state == "maint"

    in_world(story)


def test_instances_are_changed_in_many_turns(monkeypatch):
    """The answer waits for the last of them, also if another change comes between."""
    monkeypatch.setattr(node_changes, "SLICE_SECONDS", 0.0)

    async def story(world):
        for number in range(20):
            world.ask("register", service="x", id=f"{number}", **STATIC)
        await ask(world, "add-node-check", check=DISK)
        failing = asyncio.create_task(ask(world, "node-ttl", word="fail"))
        await asyncio.sleep(0)
        assert set(states(world).values()) == {"passing", "critical"}
        world.ask("deregister", id="19")
        await ask(world, "node-ttl", word="warn")

        assert failing.done()
        assert set(states(world).values()) == {"warning"}

    in_world(story)


@pytest.mark.parametrize("end", [signal.SIGTERM, signal.SIGKILL], ids=lambda it: it.name)
def test_a_restart_causes_no_event(end):
    def health(raw):
        return [(it["maint"], it["checks"]) for it in raw.ask("members")["members"]]

    with Cluster("a", "b", settings=STEADY) as cluster, cluster["b"].raw() as peer:
        with cluster["a"].raw() as raw:
            raw.register("web", **STATIC)
            raw.ask("add-node-check", check=DISK)
            raw.ask("node-ttl", word="fail")
        for state in ("critical", "maint"):
            with cluster["a"].raw() as raw:
                raw.ask("maint", on=state == "maint")
                before, shown = raw.list(), health(raw)
                wait_until(lambda: (peer.list(), health(peer)) == (before, shown))  # noqa: B023
            events = peer.watch()
            events.present()
            cluster["a"].stop(end)
            with cluster.start("a").raw() as raw:
                assert (raw.list(), health(raw)) == (before, shown)
                assert raw.register(f"later-{state}", **STATIC).state == state
                assert next(events).instance.service == f"later-{state}"
                wait_until(lambda: health(peer) == shown)  # noqa: B023
        with cluster["a"].raw() as raw:
            raw.ask("maint", on=False)
            raw.ask("node-ttl", word="pass")
            assert {it.state for it in raw.list()} == {"passing"}


def test_a_node_without_instances_stores_its_state():
    with scratch_directory() as directory:
        with start_agent(directory) as agent, agent.raw() as raw:
            raw.ask("maint", on=True)
            agent.kill()
        with start_agent(directory) as agent, agent.raw() as raw:
            raw.ask("leave")
            agent.wait()
        with start_agent(directory) as agent, agent.raw() as raw:
            assert raw.register("web").state == "maint"


def test_service_files():
    with scratch_directory() as directory:
        (files := directory / "services.d").mkdir()
        file, text = (
            files / "node.toml",
            '[[check]]\nid = "disk"\nexec = "{}"\ninterval = "100ms"\n',
        )
        file.write_text('[[service]]\nname = "web"\n' + text.format("true"))
        (directory / "agent.toml").touch()
        flags = ["--config", str(directory / "agent.toml")]
        with (
            start_agent(directory, arguments=flags) as agent,
            Disco(agent.socket, timeout=DEADLINE) as disco,
        ):
            wait_until(lambda: disco.list("web"))
            assert disco.reload()["checks"] == []

            file.write_text('[[service]]\nname = "web"\n' + text.format("false"))
            change = {"change": "updated", "id": "disk", "file": str(file)}
            assert disco.reload(dry_run=True)["checks"] == disco.reload()["checks"] == [change]
            wait_until(lambda: disco.get("web").state == "warning")

            file.write_text('[[service]]\nname = "web"\n\n[[check]]\nid = "disk"\ntcp = true\n')
            (problem,) = disco.reload()["problems"]
            assert problem["line"] == 4
            assert "[[service.check]] for a service" in problem["message"]
            assert disco.get("web").state == "warning"

            file.write_text(text.format("true") * 2)
            assert "is already in" in disco.reload()["problems"][0]["message"]
        file.write_text('[[service]]\nname = "web"\n')
        with (
            start_agent(directory, arguments=flags) as agent,
            Disco(agent.socket, timeout=DEADLINE) as disco,
        ):
            assert (disco.node_checks(), disco.get("web").state) == ([], "passing")


@pytest.mark.root
def test_permissions():
    """A maintainer has the node's maintenance and checks, and no other right of an operator."""
    of_node = [
        ("maint", {"on": True}),
        ("maint", {"on": False, "node_only": True}),
        ("add-node-check", {"check": DISK}),
        ("node-ttl", {"word": "fail"}),
        ("remove-node-check", {"check": "disk"}),
    ]
    others = [("maint", {"on": False}), ("drain", {}), ("reload", {}), ("leave", {})]
    settings = {"policy.maintainers": str(OWNER), "socket_mode": "0666"}
    with scratch_directory() as directory, start_agent(directory, settings=settings) as agent:
        assert codes(agent, STRANGER, *of_node) == [4] * 5
        assert codes(agent, OWNER, *of_node, *others) == [0] * 5 + [4] * 4

        who = Check.exec(["id", "-u"], id="who").packed()
        assert codes(agent, OWNER, ("add-node-check", {"check": who})) == [0]
        with Disco(agent.socket, timeout=DEADLINE) as disco:
            assert int(wait_until(lambda: disco.node_checks()[0]["output"])) == OWNER

        def output():
            with Raw(agent.socket) as raw:
                return raw.ask("node-checks")["checks"][0]["output"]

        assert as_user(STRANGER, output) is None


def test_the_user_of_the_doors_unit_is_a_maintainer():
    unit = (ROOT / "systemd/discoagent-http.service").read_text()
    assert Policy().maintainers == tuple(re.findall(r"(?m)^User=(.*)", unit))
