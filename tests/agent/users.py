"""Other users, for tests that run as root."""

import asyncio
import os
import pickle
import pkgutil
import pwd
import tomllib
import warnings
from collections.abc import Callable
from functools import cache
from importlib import import_module
from typing import Any

import discoagent
from discoagent.agent.host.access import Privileges
from discoagent.agent.host.threads import Workers
from discoagent.agent.host.user_names import UserNames
from discoagent.config.policy import Policy
from discoagent.errors import DiscoError
from tests.agent.harness import AgentProcess, Raw

OWNER, STRANGER = 4_001, 4_002


def user_name() -> str:
    """Return the user of the tests, as the author of a rule."""
    try:
        return pwd.getpwuid(os.geteuid()).pw_name
    except KeyError:
        return f"uid {os.geteuid()}"


def privileges(uid: int, policy: Policy | None = None) -> Privileges:
    """Return what an agent of that user decides by, for questions that depend on no names."""
    loop = asyncio.new_event_loop()
    loop.close()
    return Privileges(uid, policy or Policy(), UserNames(Workers(loop)))


@cache
def load_all_modules() -> None:
    """Load what is otherwise loaded on use: another user may be unable to read where it lies."""
    for module in pkgutil.walk_packages(discoagent.__path__, "discoagent."):
        if not module.name.endswith("__main__"):
            import_module(module.name)
    "localhost".encode("idna")  # as a request over HTTP does
    import_module("encodings.ascii")  # `open` needs it, although `encode` does not
    tomllib.loads("number = 1")  # it imports its patterns lazily


def as_user[T](uid: int, work: Callable[[], T]) -> T:
    """Do something in a child process of another user (for tests that run as root)."""
    load_all_modules()
    reader, writer = os.pipe()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # of fork beside threads
        child = os.fork()
    if child == 0:
        outcome: Any
        try:
            os.setgroups([])
            os.setgid(uid)
            os.setuid(uid)
            outcome = True, work()
        except BaseException as error:  # noqa: BLE001 - passed on to the parent
            outcome = False, repr(error)
        with os.fdopen(writer, "wb") as pipe:
            pickle.dump(outcome, pipe)
        os._exit(0)
    os.close(writer)
    with os.fdopen(reader, "rb") as pipe:
        done, result = pickle.load(pipe)
    os.waitpid(child, 0)
    assert done, result
    answer: T = result
    return answer


def codes(agent: AgentProcess, uid: int, *asked: tuple[str, dict[str, Any]]) -> list[int]:
    """Ask as another user, one thing after the other; return the code of each answer."""

    def code(raw: Raw, operation: str, arguments: dict[str, Any]) -> int:
        try:
            raw.ask(operation, **arguments)
        except DiscoError as error:
            return error.code
        return 0

    def work() -> list[int]:
        with Raw(agent.socket) as raw:
            return [code(raw, *each) for each in asked]

    return as_user(uid, work)


def asked(agent: AgentProcess, uid: int, operation: str, /, **arguments: Any) -> int:
    """Ask one thing as another user; return the code of the answer."""
    return codes(agent, uid, (operation, arguments))[0]
