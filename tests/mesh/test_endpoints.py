"""Endpoints are read, looked up, and chosen by the rule of the contract."""

import asyncio
import re

import pytest

from discoagent.endpoints import (
    Endpoint,
    addresses,
    is_literal,
    is_loopback,
    is_wildcard,
    parse,
    resolve,
)


@pytest.mark.parametrize(
    ("text", "host", "port"),
    [
        ("10.0.0.5:7800", "10.0.0.5", 7800),
        ("[::1]:7800", "::1", 7800),
        ("[fe80::1%eth0]:1", "fe80::1%eth0", 1),
        ("seeds.internal:65534", "seeds.internal", 65_534),
        ("host_1-a.:80", "host_1-a.", 80),
        ("0.0.0.0:7800", "0.0.0.0", 7800),
    ],
)
def test_an_endpoint_is_read_and_written_alike(text: str, host: str, port: int) -> None:
    """The text names the same endpoint both ways."""
    assert parse(text) == Endpoint(host, port)
    assert str(parse(text)) == text


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ("", "no port"),
        ("a", "no port"),
        ("[::1]", "no port"),
        (":7800", "no host"),
        ("::1:7800", "brackets"),
        ("[::g]:7800", "not an IPv6 address"),
        ("[10.0.0.1]:7800", "not an IPv6 address"),
        ("[fe80::1%a b]:7800", "not an IPv6 address"),
        ("[fe80::1%]:7800", "not an IPv6 address"),
        ("10.0.0.256:7800", "not an IPv4 address"),
        ("10.1:7800", "not an IPv4 address"),
        ("a b:7800", "neither"),
        ("-a:7800", "neither"),
        ("a..b:7800", "neither"),
        ("a" * 64 + ":7800", "neither"),
        ("fd77::1", "in brackets, [fd77::1]:PORT"),
        ("fd77::", "in brackets, [fd77::]:PORT"),
        ("fd77::1:7800", "in brackets, [fd77::1:7800]:PORT or [fd77::1]:7800"),
        ("fd77::1:17800", "in brackets, [fd77::1]:17800"),
        ("tcp://10.0.0.1:7800", "has the scheme 'tcp://'"),
        ("HTTP://[::1]:8500/", "has the scheme 'HTTP://'"),
        ("a:7800,b:7800", "has a comma"),
        ("a:7800 b:7800", "neither"),
        ("a:7800:7801", "neither"),
        ("\udcff:7800", "neither"),
        ("*:7800", "0.0.0.0 or [::]"),
        ("a:", "not a number"),
        ("a:http", "not a number"),
        ("a:+80", "not a number"),
        ("a:٣", "not a number"),
        ("a:0", "not within"),
        ("a:65536", "not within"),
        ("a:99999999999", "not a number"),
        ("a:65535", "the next port"),
        ("a." * 200 + ":1", "longer than 300 bytes"),
    ],
)
def test_an_invalid_endpoint_is_refused(text: str, words: str) -> None:
    """The sentence begins with the field and names the fault."""
    with pytest.raises(ValueError, match=rf"^join .*{re.escape(words)}"):
        parse(text, field="join")


def test_port_0_is_for_a_bind() -> None:
    """A free pair is meant by it."""
    assert parse("a:0", any_port=True).port == 0


def test_kinds_of_hosts() -> None:
    """Literals, loopback, wildcards."""
    loopback = ("127.0.0.1", "127.9.9.9", "::1", "localhost", "LOCALHOST.", "a.localhost")
    assert all(map(is_loopback, (*loopback, "::ffff:127.0.0.1")))
    assert not any(map(is_loopback, ("10.0.0.1", "::", "0.0.0.0", "seeds.internal", "fe80::1")))
    assert all(map(is_literal, ("10.0.0.1", "::1", "fe80::1%eth0")))
    assert not is_literal("localhost")
    assert all(map(is_wildcard, ("0.0.0.0", "::")))
    assert not any(map(is_wildcard, ("127.0.0.1", "localhost")))


def test_a_literal_is_its_own_address() -> None:
    """Nothing is asked for it."""
    assert asyncio.run(resolve(Endpoint("10.0.0.1", 1))) == [Endpoint("10.0.0.1", 1)]
    assert addresses(Endpoint("::1", 2)) == [Endpoint("::1", 2)]


def test_a_name_has_every_address_once() -> None:
    """In the order of the system's resolver."""
    found = asyncio.run(resolve(Endpoint("localhost", 7800)))

    assert found == addresses(Endpoint("localhost", 7800))
    assert Endpoint("127.0.0.1", 7800) in found or Endpoint("::1", 7800) in found
    assert len(found) == len(set(found))


def test_an_unknown_name() -> None:
    """The error names it."""
    with pytest.raises(OSError, match=r"cannot look up 'nobody\.invalid'"):
        asyncio.run(resolve(Endpoint("nobody.invalid", 7800)))


def test_an_unanswered_look_up_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    """The loop does not wait for a resolver without an answer, nor does its end."""
    monkeypatch.setattr("discoagent.endpoints.LOOKUP_TIMEOUT", 0.0)

    with pytest.raises(OSError, match="cannot look up 'localhost': no answer in 0 s"):
        asyncio.run(resolve(Endpoint("localhost", 7800)))


def test_a_look_up_is_cancelled_even_as_its_answer_arrives(monkeypatch):
    async def story():
        def settle(answer, found):
            answer.set_result(found)
            task.cancel()

        monkeypatch.setattr("discoagent.endpoints._settle", settle)
        task = asyncio.create_task(resolve(Endpoint("localhost", 1)))
        await asyncio.wait([task])
        return task.cancelled()

    assert asyncio.run(story())
