"""Consul's addresses, which may be URLs, as hosts and back."""

from types import SimpleNamespace

import pytest

from discoagent.consul import addresses, names
from discoagent.errors import InvalidRequest
from tests.consul.test_definitions import service

HOSTS = {
    "shop.test": "shop.test",
    "2001:db8::5": "2001:db8::5",
    "http://10.0.0.5": "10.0.0.5",
    "HTTPS://Shop.Test:8443/": "Shop.Test",
    "grpc://10.0.0.5:9000?isSecure=false": "10.0.0.5",
    "net.tcp://my_host/a@b/é?c=d://e#f": "my_host",
    "amqp://user:word@queue:5672": "queue",
    "http://[2001:db8::5]:80/a": "2001:db8::5",
    "http://[fe80::1%25eth0]": "fe80::1%eth0",
    "[2001:db8::5]": "2001:db8::5",
    "10.0.0.5:8080": "10.0.0.5",
    "shop.test/api": "shop.test",
}
INVALID = [
    *("http://", "unix:///run/web.sock", "http://+:80", "http://10.0.0.256", "http://[shop]"),
    *("http://[::g]", "http://2001:db8::5", "http://a:b", "http://a/b c", "http://a/\n"),
    *("http://a\\@b", "http://a/\ud800", "http://a/" + "b" * 1_024, "a" * 300),
]


def tagged(**urls):
    return {name: {"Address": url} for name, url in urls.items()}


@pytest.mark.parametrize(("given", "host"), HOSTS.items())
def test_the_host_is_the_address_and_the_original_comes_back(given, host):
    found = service(Address=given, TaggedAddresses=tagged(a=given, b="ws://other"))

    assert (found.address, found.tagged_addresses["a"], found.warnings) == (host, (host, None), [])
    assert addresses.shown(found) == addresses.shown_tagged(found, "a", host) == given
    assert addresses.shown_tagged(found, "b", "other") == "ws://other"
    assert found.meta.keys() <= names.OWN_KEYS


def test_hosts_add_nothing_to_the_meta():
    assert service(Address="10.0.0.5", TaggedAddresses=tagged(wan="shop.test")).meta == {}


@pytest.mark.parametrize("given", INVALID, ids=lambda it: ascii(it[:30]))
def test_an_invalid_address_is_refused_and_a_tagged_one_gives_a_warning(given):
    with pytest.raises(InvalidRequest, match=r"^Address: must be"):
        service(Address=given)
    found = service(TaggedAddresses=tagged(wan=given))
    assert (len(found.warnings), found._replace(warnings=[])) == (1, service())


@pytest.mark.parametrize("original", ["http://10.0.0.5", "", "no = URL"])
def test_an_original_counts_only_for_its_host(original):
    meta = {names.ADDRESS: original, names.TAGGED_ADDRESSES: f"wan={original}"}
    moved = SimpleNamespace(address="10.0.0.6", meta=meta)

    assert addresses.shown(moved) == addresses.shown_tagged(moved, "wan", "10.0.0.6") == "10.0.0.6"


def test_another_order_is_no_change():
    first = service(TaggedAddresses=tagged(a="http://a", b="http://b"))
    assert first == service(TaggedAddresses=tagged(b="http://b", a="http://a"))


@pytest.mark.parametrize(
    ("keys", "length", "kept", "said"),
    [(0, 600, ["a"], "all URLs together"), (63, 1, [], "Meta has too many keys")],
)
def test_a_tagged_url_without_room_gives_a_warning(keys, length, kept, said):
    """Consul takes such a registration, so it may not be refused."""
    url, meta = "http://a/" + "b" * length, {f"k{it}": "" for it in range(keys)}
    found = service(Meta=meta, TaggedAddresses=tagged(a=url, b=url))

    assert list(found.tagged_addresses) == kept
    assert said in found.warnings[-1]
