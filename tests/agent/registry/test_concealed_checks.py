"""A command's arguments and a URL's query stay on their host, where the whole check runs."""

import os
import shutil
import signal

import pytest

from discoagent import Disco
from discoagent.agent.host import credentials
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.stored.whole_entries import concealed_body
from discoagent.core.limits import BODY_BYTES_MAX
from discoagent.errors import InvalidRequest
from discoagent.model.check import Check, held, of
from discoagent.model.instance import Body, Instance, Lifetime
from tests.agent.harness import Cluster, Raw, scratch_directory, start_agent
from tests.agent.local_world import in_world, refusal
from tests.agent.users import OWNER, STRANGER, as_user
from tests.waiting import DEADLINE, wait_until

pytestmark = pytest.mark.thorough

STATIC = ["static"]
URL = "http://127.0.0.1:1/health"
QUERY = Check.http(f"{URL}?token=s3cret", header={"X-Key": "key"}, id="query")
LISTED = Check.http(f"{URL}?...", id="query")


@pytest.fixture
def virtual(hosts):
    """An agent on virtual time, with a static instance whose check passes."""
    agent = hosts.add("a")
    agent.start()
    agent.ask("register", service="web", lifetime=STATIC, checks=[QUERY.packed()])
    hosts.wait(10)
    return agent


def running(agent):
    """Return the checks that an agent on virtual time runs."""
    entries = agent.incarnation.registry.checking._entries.values()
    return [it.health.check for entry in entries for it in entry.checks]


def everything(raw):
    """Return the text of all that a client can read about checks."""
    requests = [(it, {}) for it in ("list", "members", "history", "checks", "node-checks")]
    answers = []
    for operation, arguments in (*requests, ("get", {"id": "db"})):
        number, status = raw.send(operation, **arguments), 2
        while status == 2:
            _, status, body = raw.answer_to(number)
            assert status != 1, body
            answers.append(body)
    return repr(answers)


@pytest.mark.quick
def test_only_the_own_host_has_the_whole_checks():
    passes = Check.exec(["test", "s3cret", "=", "s3cret"], id="passes")
    mistaken = Check.exec(["PGPASSWORD=s3cret", "pg_isready"], initial="passing")
    with Cluster("a", "b") as cluster, cluster["a"].raw() as a, cluster["b"].raw() as b:
        a.ask("add-node-check", check=passes.packed())
        a.register("db", checks=[it.packed() for it in (passes, mistaken, QUERY)])

        def states():
            return [it["state"] for db in b.list("db") for it in (*db.node_checks, *db.checks)]

        wait_until(lambda: states() == ["passing", "passing", "critical", "pending"])

        (listed,) = b.list("db")
        assert [str(of(it)) for it in listed.checks] == [
            "exec:test ...",
            "exec:PGPASSWORD ...",
            str(LISTED),
        ]
        assert listed.checks[1]["reason"] == "cannot run PGPASSWORD: No such file or directory"
        assert "s3cret" not in everything(b) + repr(a.list("db"))
        with Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
            own = disco.get("db").checks
            assert [of(it) for it in own] == [passes, mistaken, QUERY._replace(header=())]
            assert own[1]["output"].startswith("cannot run PGPASSWORD=s3cret")
            assert [of(it) for it in disco.node_checks()] == [passes]


@pytest.mark.root
def test_another_user_and_a_maintainer_get_no_whole_check():
    with scratch_directory() as directory:
        config, services = directory / "agent.toml", directory / "services.d"
        config.write_text(f'[policy]\nmaintainers = ["{STRANGER}"]\n')
        services.mkdir()
        (services / "filed.toml").write_text(
            f'[[service]]\nname = "filed"\ncheck = [{{ ttl = "1h" }}, {{ http = "{QUERY}" }}]\n'
        )
        flags, settings = ["--config", str(config)], {"socket_mode": "0666"}
        with start_agent(directory, settings=settings, arguments=flags) as agent:

            def register():
                with Raw(agent.socket) as raw:
                    made = raw.ask(
                        "register", service="db", lifetime=STATIC, checks=[QUERY.packed()]
                    )
                    return repr(made), repr(raw.ask("get", id="db"))

            def maintain():
                with Raw(agent.socket) as raw:
                    with pytest.raises(InvalidRequest, match="give the whole check"):
                        raw.ask("add-node-check", check=LISTED.packed())
                    changes = [
                        raw.ask("maint", on=True),
                        raw.ask("ttl", id="filed", word="pass"),
                        raw.ask("add-node-check", check=Check.ttl("1h", id="own").packed()),
                    ]
                    return [*map(repr, changes), everything(raw)]

            with agent.raw() as root:
                root.ask("add-node-check", check=QUERY.packed())
            assert all("token=s3cret" in it for it in as_user(OWNER, register))
            for answer in as_user(STRANGER, maintain):
                assert "/health?..." in answer
                assert "s3cret" not in answer


@pytest.mark.parametrize("operation", ["update", "register", "add-check"])
def test_a_change_that_repeats_a_listed_check_keeps_the_original(virtual, operation):
    copy = LISTED._replace(rise=3).packed()
    arguments = {
        "update": {"id": "web", "checks": [copy]},
        "register": {"service": "web", "lifetime": STATIC, "checks": [copy]},
        "add-check": {"id": "web", "check": copy},
    }
    changed = Instance.from_row(virtual.ask(operation, **arguments[operation])["row"])

    assert running(virtual) == [QUERY._replace(rise=3)]
    assert (changed.state, changed.checks[0]["target"]) == ("passing", QUERY.target)


def test_a_listed_check_of_the_node_keeps_its_original_too(virtual):
    virtual.ask("deregister", id="web")
    for check in (QUERY, LISTED._replace(rise=3)):
        virtual.ask("add-node-check", check=check.packed())

    assert running(virtual) == [QUERY._replace(rise=3)]


def test_a_listed_check_without_an_original_is_refused(virtual):
    with pytest.raises(InvalidRequest, match=r"/health\?\.\.\., \.\.\. stands for"):
        virtual.ask("register", service="other", checks=[LISTED.packed()])


@pytest.mark.parametrize(
    ("operation", "arguments"),
    [
        ("update", {"id": "web", "tag": ["new"]}),
        ("update", {"id": "web@a", "port": 80}),
        ("maint", {"on": True}),
        ("drain", {}),
        ("add-node-check", {"check": Check.ttl("1h", id="disk").packed()}),
    ],
)
def test_other_changes_and_two_kills_keep_the_whole_check(virtual, operation, arguments):
    virtual.ask(operation, **arguments)
    for _ in range(2):
        assert QUERY in running(virtual)
        assert "s3cret" not in repr(virtual.rows("list"))
        virtual.kill()
        virtual.start()

    assert QUERY in running(virtual)


def test_another_query_starts_as_pending_and_none_leaves_no_former_one(hosts, virtual):
    for target in (f"{URL}?one", f"{URL}?two", URL):
        hosts.http_state = "critical"
        row = virtual.ask("update", id="web", checks=[Check.http(target).packed()])["row"]
        assert Instance.from_row(row).state == "pending"
        hosts.http_state = "passing"
        hosts.wait(10)
        assert [Instance.from_row(it).state for it in virtual.rows("list")] == ["passing"]
        assert running(virtual) == [Check.http(target)]


def test_the_events_of_a_start_after_a_reboot_have_no_secret(monkeypatch, hosts, virtual):
    virtual.ask("register", service="ends", checks=[QUERY.packed()])
    hosts.wait(10)
    virtual.stop()
    monkeypatch.setattr(credentials, "boot_id", lambda: "another boot")
    virtual.start()
    hosts.wait(30)

    history = virtual.rows("history")

    assert "removed" in repr(history)
    assert "not passed since the reboot" in repr(history)
    assert "s3cret" not in repr(history)


def test_a_container_cannot_change_the_arguments():
    contained = ClientCredentials(os.getuid(), os.getgid(), 0, in_container=True)

    async def story(world):
        world.ask(
            "register", service="db", lifetime=STATIC, checks=[Check.exec(["true", "a"]).packed()]
        )
        other, listed = (Check.exec(["true", it]).packed() for it in ("b", "..."))

        assert refusal(world, "update", contained, id="db", checks=[other]).kind == "permission"
        kept = world.ask("update", contained, id="db", checks=[listed], tag=["new"])
        assert kept.checks[0]["command"] == ["true", "a"]

    in_world(story)


def test_the_library_restores_the_whole_check_after_a_lost_state():
    check = Check.exec(["test", "a", "=", "a"])
    with Cluster("a") as cluster, Disco(cluster["a"].socket, timeout=DEADLINE) as disco:
        disco.register("db", check=check).update(tag="new")
        cluster["a"].stop(signal.SIGKILL)
        shutil.rmtree(cluster["a"].state)
        cluster.start("a")

        wait_until(lambda: disco.list("db"))
        assert [of(it) for it in disco.get("db").checks] == [check]


def test_the_limit_of_an_instance_counts_the_whole_checks(virtual):
    """The store has them in the entry, which peers would get after a rollback."""
    checks = [Check.http(f"{URL}?{it}{'x' * 2_000}").packed() for it in range(9)]

    with pytest.raises(InvalidRequest, match="16384"):
        virtual.ask("register", service="large", checks=checks)


def test_placeholders_make_no_entry_too_large_for_peers():
    check = held(Check.http("/?"), "critical", reason="connection refused")
    body = Body("::1", 80, (), {}, "critical", Lifetime("static"), 0, 0, (0, 0), (check,))
    padded = (body._replace(meta={"a": "x" * it}).pack() for it in range(BODY_BYTES_MAX, 0, -1))
    largest = next(it for it in padded if len(it) <= BODY_BYTES_MAX)

    assert len(concealed_body(largest)) <= BODY_BYTES_MAX


def test_the_whole_path_is_requested_but_not_listed(hosts):
    check = Check.http("http://127.0.0.1:1/ping/s3cret-token")
    agent = hosts.add("a")
    agent.start()
    agent.ask("register", service="web", lifetime=STATIC, checks=[check.packed()])
    agent.stop()
    agent.start()

    assert running(agent) == [check]
    assert "s3cret" not in repr([agent.rows("list"), agent.rows("history")])
