"""The addresses that the checks of users reach: this host's, and those that the policy adds."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest

from discoagent.agent.health import host_names, targets
from discoagent.agent.health.state import CheckOutcome
from discoagent.config import config
from discoagent.config.config import ConfigError
from discoagent.config.policy import Policy
from discoagent.model.check import Check
from discoagent.system.network import usual_source
from tests.agent.health.servers import Handler, says, serving
from tests.agent.health.test_checker import output
from tests.agent.health.test_http_check import asked
from tests.agent.local_world import ROOT, STRANGER, World, in_world
from tests.agent.users import privileges
from tests.waiting import until

HERE, ELSEWHERE = "127.0.0.1", "127.0.0.2"
USER = 4_001


def barred(address: str, *networks: str, uid: int = USER) -> bool:
    """Ask for the decision of an agent whose user is 99."""
    return targets.barred(privileges(99, Policy(check_networks=networks)), uid, address) is not None


def test_addresses_of_this_host() -> None:
    """Loopback, and those of its interfaces, in every way in which they can be written."""
    own = usual_source(only_ipv4=True) or HERE
    for address in (own, "127.0.0.1", "127.9.9.9", "::1", "::ffff:127.0.0.1", "0.0.0.0", "::"):
        assert not barred(address), address
    for address in ("198.51.100.1", "2001:db8::1", "::ffff:198.51.100.1"):
        assert barred(address), address
        assert not barred(address, uid=0)
        assert not barred(address, uid=99)


def test_networks_that_the_policy_adds() -> None:
    """Never a link-local address: there a cloud gives its hosts their credentials."""
    assert not barred("198.51.100.1", "10.0.0.0/8", "198.51.100.0/24")
    assert barred("198.51.101.1", "10.0.0.0/8", "198.51.100.0/24")
    for address in ("169.254.169.254", "::ffff:169.254.169.254", "fe80::1", "fe80::1%lo"):
        assert barred(address, "0.0.0.0/0", "::/0"), address
        assert not barred(address, uid=0)


def test_in_the_file(tmp_path: Path) -> None:
    """As networks or as addresses; what is none is named."""
    file = tmp_path / "agent.toml"
    file.write_text('policy.check_networks = ["10.0.0.0/8", "fd00::7"]')
    assert config.load(file, {"node": "n"}, {}).policy.check_networks == ("10.0.0.0/8", "fd00::7")
    for wrong in ('"10.0.0.0/8"', '["10.0.0.1/8"]', '["db.internal"]', "[7]"):
        file.write_text(f"policy.check_networks = {wrong}")
        with pytest.raises(ConfigError, match=r"policy.check_networks must be a list of networks"):
            config.load(file, {"node": "n"}, {})


def only_here(address: str) -> str | None:
    """Bar all but one address; each of them is of the loopback, so that no packet leaves."""
    return None if address == HERE else f"{address} is elsewhere"


def led(to: Callable[[int], str], *, redirected: bool) -> tuple[CheckOutcome, int]:
    """Ask at a URL, or at one that redirects there; return how often `ELSEWHERE` was reached."""
    reached = 0

    async def secret(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal reached
        reached += 1
        await says("200 OK", "secret")(reader, writer)

    async def story() -> CheckOutcome:
        async with serving(secret, host=ELSEWHERE) as port:
            there = to(port)
            if not redirected:
                return await asked(there, barred=only_here)
            redirect: Handler = says("302 Found", "", f"Location: {there}")
            async with serving(redirect) as first:
                return await asked(f"http://{HERE}:{first}/", barred=only_here)

    return asyncio.run(story()), reached


@pytest.mark.parametrize("redirected", [False, True])
@pytest.mark.parametrize("host", [ELSEWHERE, "rebound.test", "[::ffff:127.0.0.2]"])
def test_http(host: str, redirected: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """The rule applies to the address of the connection, whatever the URL or a redirect names."""

    monkeypatch.setattr(host_names, "addresses_of", lambda _host: [ELSEWHERE])
    outcome, reached = led(lambda port: f"http://{host}:{port}/", redirected=redirected)

    assert reached == 0
    assert outcome.state == "critical"
    assert outcome.output.endswith("is elsewhere")


def test_a_check_of_another_user() -> None:
    """Connects to no other host, and its output has the reason; root's does (no packet leaves)."""
    where = "255.255.255.255"

    async def story(world: World) -> None:
        for place, asker in enumerate((STRANGER, ROOT)):
            checks = [Check.tcp(f"{where}:80").packed(), Check.http(f"http://{where}/").packed()]
            lease = {"lifetime": ["lease", 60_000], "checks": checks}
            world.ask("register", asker, service="x", id=f"x{place}", **lease)
            await until(lambda name=f"x{place}": output(world, name) and output(world, name, 1))  # type: ignore[misc]
            told = [output(world, f"x{place}", check) for check in (0, 1)]
            assert [it.startswith(f"{where} is not an address of this host") for it in told] == [
                asker is STRANGER
            ] * 2

    in_world(story)
