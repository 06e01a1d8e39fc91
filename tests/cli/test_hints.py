"""The commands that a hint advises lead to the answer."""

import re
import shlex

import pytest

from discoagent.client import Disco
from tests.cli.ctl import Ask


@pytest.mark.parametrize("service", ["ended", "-ended"])
@pytest.mark.parametrize(
    "command", ["list", "list -o wide", "list --all --tag v2", "resolve", "get", "get -o json"]
)
def test_a_service_that_has_ended(disco: Disco, ask: Ask, command: str, service: str) -> None:
    disco.register(service, port=80, static=True).close()

    missing = ask(*command.split(), "--", service)
    *lists, why = (ask(*shlex.split(it)) for it in re.findall("`discoctl (.*?)`", missing.err))

    assert (missing.code, missing.out) == (1, "")
    assert all(it.code in (0, 1) for it in lists)
    assert f"{service}/{service}-80@a ended" in why.out


@pytest.mark.parametrize("command", ["list db", "list db -o wide", "list -f port==54"])
def test_a_pipe_learns_that_no_instance_is_usable(disco: Disco, ask: Ask, command: str) -> None:
    disco.register("db", port=54, static=True)
    disco.drain("db")

    code, out, err = ask(*command.split())

    assert (code, out) == (1, "")
    assert err.startswith("discoctl: no usable instances")
    assert err.endswith("1 not usable; add --all to see why\n")
    assert "draining" in ask(*command.split(), "--all").out


@pytest.mark.usefixtures("disco")
def test_a_list_for_programs_has_no_hint(ask: Ask) -> None:
    assert ask("list", "nope", "-o", "json") == (1, "[]\n", "")
    assert ask("list", "nope", "-o", "name") == (1, "", "")
    assert ask("list", "nope", "-q") == (1, "", "")


def test_removing_a_check_without_an_id(disco: Disco, ask: Ask) -> None:
    ask("register", "db", "--static", "--check", "ttl:1h")

    refused = ask("check", "remove", "db", "ttl")

    assert refused.code == 2
    assert re.findall("`discoctl (.*?)`", refused.err) == ["update --check", "update --no-check"]
    assert ask("update", "--no-check", "db").code == 0
    assert not disco.get("db").checks
    assert "update" not in ask("check", "remove", "db", "ttl").err


def test_a_service_with_the_name_of_a_node(disco: Disco, ask: Ask) -> None:
    assert ask("why", "a").err == ""
    disco.register("a", port=80, static=True).close()

    of_node = ask("why", "a")
    (advised,) = re.findall("`discoctl (.*?)`", of_node.err)

    assert "a is alive" in of_node.out
    assert "a/a-80@a ended" in ask(*shlex.split(advised)).out


def test_removing_a_check_of_the_node_from_an_instance(disco: Disco, ask: Ask) -> None:
    ask("register", "db", "--static", "--check", "ttl:1h")
    ask("check", "add", "--node", "ttl:1h", "--check-id", "fs")

    (advised,) = re.findall("`discoctl (.*?)`", ask("check", "remove", "db", "fs").err)

    assert ask(*shlex.split(advised), "fs").code == 0
    assert len(disco.get("db").checks) == 1
