"""`[policy]`: permissions to register services, and to operate the node."""

import asyncio
from collections.abc import Callable
from functools import partial

import pytest

from discoagent.agent.host import user_names
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.credentials import ClientCredentials
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import NamesUnknownError, UserNames
from discoagent.agent.local_api.operations import RegisterCall
from discoagent.agent.operator.refused_names import examine_names
from discoagent.api.rules import LifetimeRequest
from discoagent.config.policy import Policy, grants
from discoagent.errors import DiscoError, Refused
from tests.agent.harness import Raw, scratch_directory, start_agent
from tests.agent.local_world import ROOT, STRANGER, World, in_world, refusal
from tests.agent.users import as_user

# No account has these uids. The user who runs the tests is the agent's own, and may do everything.
ALICE = ClientCredentials(61_001, 100, 0, in_container=True)
NAMES = {61_001: ("alice", ["staff"]), 61_002: ("bob", []), 4_001: ("", [])}


@pytest.fixture(autouse=True)
def users(monkeypatch: pytest.MonkeyPatch) -> None:
    """The users of a host."""

    def looked_up(uid, gid):
        name, groups = NAMES.get(uid, ("", []))
        names = {str(uid), name, f"@{gid}", *(f"@{group}" for group in groups)} - {""}
        return user_names.FoundNames(frozenset(names), is_complete=True)

    monkeypatch.setattr(user_names, "_looked_up", looked_up)


async def permitted(question: Callable[[], object]) -> bool:
    """Ask until the names that the answer depends on are known."""
    while True:
        try:
            question()
        except Refused:
            return False
        except NamesUnknownError as unknown:
            await unknown.known
        else:
            return True


def decide(
    policy: Policy, *questions: Callable[[Privileges], object], now: Callable[[], float] = lambda: 0
) -> list[bool]:
    """Return the answer to each question, under the same policy."""

    async def story() -> list[bool]:
        workers = Workers(asyncio.get_running_loop())
        privileges = Privileges(99, policy, UserNames(workers, now))
        decided = [await permitted(partial(question, privileges)) for question in questions]
        workers.close()
        return decided

    return asyncio.run(story())


def may_register(policy: Policy, asker: ClientCredentials, service: str) -> bool:
    """Ask for the decision."""
    (may,) = decide(policy, lambda it: it.check_register(asker, service))
    return may


def test_the_first_glob_that_fits_decides() -> None:
    """By user, uid, group or gid; what none fits is free; root and the agent may all."""
    policy = Policy(
        register=(
            ("web-secret", ()),
            ("web*", ("alice", "@deploy")),
            ("db?", ("61001",)),
            ("cache", ("@staff",)),
            ("queue", ("@100",)),
            ("all", ("*",)),
        )
    )
    bob = ClientCredentials(61_002, 61_002, 0, in_container=True)
    decided = {
        (asker.uid, service): may_register(policy, asker, service)
        for asker in (
            ALICE,
            bob,
            ClientCredentials(0, 0, 0, in_container=True),
            ClientCredentials(99, 99, 0, in_container=True),
        )
        for service in ("web-secret", "web-1", "db1", "db12", "cache", "queue", "all", "WEB-1")
    }

    assert {service for (uid, service), may in decided.items() if uid == 61_001 and not may} == {
        "web-secret"
    }
    assert {service for (uid, service), may in decided.items() if uid == 61_002 and may} == {
        "db12",
        "all",
    }
    assert all(may for (uid, _), may in decided.items() if uid in (0, 99))
    # The kernel reports its group.
    assert may_register(policy, ClientCredentials(61_002, 100, 0, in_container=True), "queue")


DB = {"db": ["root"]}


@pytest.mark.parametrize(
    ("table", "refused", "permitted"),
    [
        (
            DB,
            "db DB Db primary.db a.b.DB _db._tcp _DB._primary env_prod.db-0123456789ab",
            "db2 db.eu mydb db-0123456789ab a.db-0123456789ab _db",
        ),
        (DB | {"*": ["*"]}, "DB primary.db", "web web.eu"),
        ({"*": ["*"]} | DB, "", "db DB primary.db"),
        ({"DB*": []}, "db1 x.Db-2", "xdb"),
        ({"db[0-9]": [], "x[!a]": []}, "DB1 a.dB2 a.xA", "dbx"),
        ({"web*": ["alice"], "*": []}, "WEB1 eu.web eu", "web.eu web1"),
        (DB | {"DB": ["alice"], "backup.db": ["@staff"]}, "Db x.DB x.backup.db", "DB backup.db"),
        ({"*.db": ["*"], "b.db": ["bob"]} | DB, "a.db b.db", "web"),
        ({"D*": ["alice"], "db*": []}, "DB1 x.DB1", "Dx"),
        ({"d*": ["alice"], "DB": []}, "db", "db1"),
        ({"Web-Dev*": ["*"], "*-test": ["*"], "Web*": []}, "web1", "Web-Dev1 x.Web-Dev Web-test"),
    ],
)
def test_no_other_spelling_passes_the_policy(table, refused, permitted):
    policy = Policy(register=grants(table))
    names = f"{refused} {permitted}".split()

    assert [it for it in names if may_register(policy, ALICE, it)] == permitted.split()
    assert may_register(policy, ROOT, "primary.db")


def test_an_instance_that_the_policy_now_refuses_stays_and_is_named():
    async def story(world):
        bob = ClientCredentials(61_002, 61_002, 0, in_container=True)
        for asker, service in ((bob, "DB"), (bob, "db"), (bob, "web"), (ALICE, "x.db")):
            world.ask("register", asker, service=service, lifetime=["static"])
        world.privileges.policy = Policy(register=grants({"db": ["@staff"]}))

        findings = await examine_names(world.privileges, world.replica.own)
        assert [it.text.partition(",")[0] for it in findings] == [
            "uid 61002 has DB/DB",
            "uid 61002 has db/db",
        ]
        assert not await permitted(lambda: world.privileges.check_register(bob, "DB"))
        assert world.ask("register", bob, service="DB", lifetime=["static"]).id == "DB"
        error = refusal(world, "register", bob, service="DB", id="new", lifetime=["static"])
        assert error.kind == "policy"
        assert "for db, and by this node's policy 'db' is for @staff" in error.message
        assert "letter for letter keeps its own users" in error.message

    in_world(story)


def test_no_tag_poses_as_a_refused_service():
    """DNS can read `_db._tcp` as the tag `_db` of the service `_tcp`."""

    async def story(world):
        world.privileges.policy = Policy(register=grants({"db": []}))
        what = {"service": "_tcp", "lifetime": ["static"]}

        assert refusal(world, "register", STRANGER, **what, tags=["_DB"]).kind == "policy"
        world.ask("register", STRANGER, **what, tags=["db", "_web"])
        assert refusal(world, "update", STRANGER, id="_tcp", tag=["_db"]).kind == "policy"

    in_world(story)


def test_operators() -> None:
    """Root, the agent's own user, and those that the policy names."""

    def leave(asker: ClientCredentials) -> Callable[[Privileges], None]:
        return lambda privileges: privileges.check_operator(asker, "leave")

    nobody, staff = Policy(), Policy(operators=("@staff",))
    own = [
        leave(ClientCredentials(0, 0, 0, in_container=True)),
        leave(ClientCredentials(99, 0, 0, in_container=True)),
    ]
    assert decide(nobody, *own, leave(ALICE)) == [True, True, False]
    assert decide(staff, leave(ALICE), leave(STRANGER)) == [True, False]


async def test_names_are_looked_up_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a while, and meanwhile the former ones count: a user may have left a group."""
    now = [0.0]

    workers = Workers(asyncio.get_running_loop())
    names = UserNames(workers, lambda: now[0])
    privileges = Privileges(99, Policy(operators=("@staff",)), names)
    leave = partial(privileges.check_operator, ALICE, "leave")
    assert await permitted(leave)
    monkeypatch.setitem(NAMES, 61_001, ("alice", []))
    assert await permitted(leave)
    now[0] += user_names.KNOWN_SECONDS + 1
    assert await permitted(leave)
    await names._sought[ALICE.uid, ALICE.gid]
    assert not await permitted(leave)
    workers.close()


def test_a_registration_that_the_policy_forbids() -> None:
    """Nothing is done; it counts at once when it was read again."""

    async def story(world: World) -> None:
        asker = ClientCredentials(4_001, 4_001, 0, in_container=True)
        what = {"service": "web", "lifetime": ["lease", 60_000]}
        call = RegisterCall("web", lifetime=LifetimeRequest("static"))
        world.privileges.policy = Policy(register=(("web", ("alice",)),))
        assert not await permitted(lambda: world.instances.validate(call, asker))
        assert refusal(world, "register", asker, **what).kind == "policy"
        with pytest.raises(Refused):
            world.instances.validate(call, asker)
        world.privileges.policy = Policy(register=(("web", ("4001",)),))
        world.instances.validate(call, asker)
        assert world.story() == []
        assert world.ask("register", asker, **what).owner.uid == 4_001

    in_world(story)


@pytest.mark.root
def test_a_real_agent() -> None:
    """Of another user, by the local socket; operators may run the node."""

    def asked(agent_socket: str, operation: str, **arguments: object) -> int:
        with Raw(agent_socket) as raw:
            try:
                raw.ask(operation, **arguments)
            except DiscoError as error:
                return error.code
            return 0

    settings = {
        "socket_mode": "0666",
        "policy.operators": '["4001"]',
        "policy.register": '{ "db*" = ["4001"] }',
    }
    with scratch_directory() as directory, start_agent(directory, settings=settings) as agent:
        lease = ["lease", 60_000]

        def everything() -> list[int]:
            return [
                asked(agent.socket, "register", service="db-1", lifetime=lease),
                asked(agent.socket, "register", service="web", lifetime=lease, id="w"),
                asked(agent.socket, "drain"),
                asked(agent.socket, "reload", dry_run=True),
            ]

        assert as_user(4_001, everything) == [0, 0, 0, 0]
        assert as_user(4_002, everything) == [4, 6, 4, 4]
