"""What a real xDS door sends on a stream, and when."""

import json
import subprocess

import pytest

from discoagent import Check
from discoagent.doors.xds import messages
from discoagent.doors.xds.catalog import meanings
from discoagent.doors.xds.messages import CLUSTERS, ENDPOINTS, LISTENERS
from tests.doors.findings import warnings_of
from tests.doors.xds.ads import at, framed, request
from tests.doors.xds.door import XdsDoor, catch_up
from tests.processes import door_command
from tests.waiting import wait_until

pytestmark = pytest.mark.thorough


def ports(response, name):
    return sorted(int(it.rpartition(":")[2]) for it in response.endpoints(name))


def ejects(response, name):
    return bool(at(response.resources[name], 19, 17))  # enforcing_failure_percentage


def warned(agent, text):
    return [it for it in warnings_of(agent, "xds") if text in it]


@pytest.mark.quick
def test_a_stream_follows_a_service(ads, disco):
    assert list(ads.ask(LISTENERS, "web").resources) == ["web"]
    assert list(ads.ask(CLUSTERS, "web").resources) == ["web"]
    assert ads.ask(ENDPOINTS, "web").endpoints("web") == {}

    disco.register("web", id="one", port=80, address="10.0.0.1")
    assert ads.receive().endpoints("web") == {"10.0.0.1:80": 1}
    other = disco.register(
        "web", port=81, address="fd00::1", weights={"passing": 300, "warning": 1}
    )
    assert ads.receive().endpoints("web") == {"10.0.0.1:80": 1, "[fd00::1]:81": 300}
    disco.drain("web/one")
    assert ports(ads.receive(), "web") == [81]
    other.close()
    assert ports(ads.receive(), "web") == []


def test_a_hostname_for_grpcio_lasts_while_its_endpoint_is_listed(ads, disco, door):
    def hostnames(response):
        return set(at(response.resources["named"], 2, 2, 1, 3))

    disco.register("named", port=1)
    catch_up(door, disco)
    (stable,) = seen = hostnames(ads.ask(ENDPOINTS, "named", user_agent="gRPC C-core linux"))
    for _ in range(2):
        with disco.register("named", port=2):
            (new,) = hostnames(ads.receive()) - seen
            seen.add(new)
        assert hostnames(ads.receive()) == {stable}


def test_a_name_with_many_labels_is_split_only_near_its_ends():
    labels = [tag.count(".") + 1 for tag, _ in meanings(".".join("a" * 250)) if tag]
    assert labels == [*range(1, 9), *range(186, 250)]


def test_names_are_matched_as_in_dns(ads, disco, door):
    disco.register("Shop", port=1, tags=["V2", "eu.west", "größe"])
    disco.register("shop", port=2, tags=["api"])
    disco.register("shop", id="no-port")
    disco.register("odd.service.consul", port=4)
    catch_up(door, disco)
    expected = {
        "SHOP": [1, 2],
        "shop:443": [1, 2],
        "shop.service.consul.": [1, 2],
        "v2.shop.Service.disco.internal:8443": [1],
        "eu.west.shop": [1],
        "größe.shop": [1],
        "api.shop": [2],
        "odd.service.consul": [],  # or a user who may not register `odd` could get its calls
        "odd.service.consul.service.consul": [4],
        "v3.shop": [],
        "shop.service.dc2.consul": [],
        "": [],
    }
    response = ads.ask(ENDPOINTS, *expected)
    assert {it: ports(response, it) for it in response.resources} == expected
    door.line("a datacenter in the ending '.service.dc2.consul'.* with .service.consul")

    with disco.register("api.shop", port=3):  # the longer service wins over the tag
        assert ports(ads.receive(), "api.shop") == [3]
    assert ports(ads.receive(), "api.shop") == [2]


def test_the_weight_is_that_of_the_state_and_0_counts_only_if_all_have_it(ads, disco):
    options = {"address": "10.0.0.1", "weights": {"passing": 7, "warning": 0}}
    both = [disco.register("db", port=it, check=Check.ttl("1h"), **options) for it in (1, 2)]
    ads.subscribe(ENDPOINTS, "db")
    for it in both:
        it.ttl("pass")
    ads.until("db", {"10.0.0.1:1": 7, "10.0.0.1:2": 7})
    both[0].ttl("warn")
    assert ads.receive().endpoints("db") == {"10.0.0.1:2": 7}
    both[1].ttl("warn")
    assert ads.receive().endpoints("db") == {"10.0.0.1:1": 1, "10.0.0.1:2": 1}


def test_what_would_spoil_a_list_is_merged_or_left_out_and_reported(ads, agent, disco, door):
    addresses = ["10.0.0.1", "::ffff:10.0.0.1", "FD00:0::1", "fd00::1", "db.example", "fe80::1%lo"]
    for number, it in enumerate(addresses, 1):
        weights = {"passing": number, "warning": 1}
        disco.register("odd", id=f"i{number}", port=80, address=it, weights=weights)
    catch_up(door, disco)

    assert ads.ask(ENDPOINTS, "odd").endpoints("odd") == {"10.0.0.1:80": 2, "[fd00::1]:80": 4}
    wait_until(lambda: warned(agent, "odd/i5@a") and warned(agent, "fe80::1%lo"))
    disco.deregister("odd/i5")
    wait_until(lambda: not warned(agent, "odd/i5@a"))
    assert warned(agent, "odd/i6@a")


def test_a_name_without_a_service_is_a_trouble_until_it_has_one(ads, agent, disco, door):
    ads.ask(ENDPOINTS, "mistyped")
    wait_until(lambda: warned(agent, "'mistyped'"))
    disco.register("mistyped", port=1, address="typo.example")
    catch_up(door, disco)
    ads.close()  # a short-lived client must get its next trouble reported, too
    wait_until(lambda: warned(agent, "typo.example") and not warned(agent, "'mistyped'"))


def test_a_named_cluster_ejects_from_three_endpoints_on(ads, disco, door):
    for port in (1, 2):
        disco.register("trio", port=port)
    catch_up(door, disco)
    assert not ejects(ads.ask(CLUSTERS, "trio", "other"), "trio")
    ads.ask(ENDPOINTS, "trio")

    with disco.register("trio", port=3):
        clusters = ads.receive()
        assert (ejects(clusters, "trio"), ejects(clusters, "other")) == (True, False)
        assert ports(ads.receive(), "trio") == [1, 2, 3]
    assert not ejects(ads.receive(), "trio")


def test_ejection_can_be_turned_off(agent, disco, tmp_path):
    (tmp_path / "door.toml").write_text("xds.eject = false\n")
    for port in (1, 2, 3):
        disco.register("kept", port=port)
    with (
        XdsDoor(agent.socket, "--config", str(tmp_path / "door.toml")) as door,
        door.client() as ads,
    ):
        assert not ejects(ads.ask(CLUSTERS, "kept"), "kept")
        assert not ejects(ads.ask(CLUSTERS, "*"), "kept")


def test_only_changes_are_sent_and_only_after_the_ack(ads, disco, door):
    ads.subscribe(ENDPOINTS, "busy", "calm")
    first = ads.receive(ack=False)
    for port in (1, 2):
        last = disco.register("busy", port=port)
        catch_up(door, disco)
    ads.subscribe(ENDPOINTS, "busy", "calm", "new", nonce="old")
    ads.assert_nothing_is_due()

    ads.ack(first)
    second = ads.receive()
    assert (sorted(second.resources), ports(second, "busy")) == (["busy", "new"], [1, 2])
    last.update(meta={"no": "endpoint"})
    catch_up(door, disco)
    ads.assert_nothing_is_due()


@pytest.mark.parametrize("type_url", [LISTENERS, CLUSTERS, ENDPOINTS])
def test_a_name_that_returns_is_sent_again_and_no_names_are_none(ads, type_url):
    ads.ask(type_url, "a", "b")
    ads.subscribe(type_url, "a")
    expected = ["b"] if type_url == ENDPOINTS else ["a", "b"]
    assert list(ads.ask(type_url, "a", "b").resources) == expected
    ads.subscribe(type_url)
    ads.assert_nothing_is_due()


def test_a_nack_is_a_trouble_and_the_next_change_is_sent(ads, agent, disco, door):
    ads.subscribe(ENDPOINTS, "picky")
    ads.ack(ads.receive(ack=False), error="too\nplain")
    ads.assert_nothing_is_due()
    door.line(r"has refused .* ClusterLoadAssignment: too\S+plain")
    wait_until(lambda: warned(agent, "has refused"))

    disco.register("picky", port=1)
    assert ports(ads.receive(), "picky") == [1]


@pytest.mark.parametrize("names", [(), ("*",)])
def test_envoy_gets_all_clusters_and_no_listener(ads, disco, door, names):
    catch_up(door, disco)
    assert ads.ask(LISTENERS, *names).resources == {}
    assert list(ads.ask(CLUSTERS, *names).resources) == ["marker"]
    ads.ask(ENDPOINTS, "Fresh", "marker")

    with disco.register("Fresh"):  # without a port, its endpoints stay the same
        clusters = ads.receive()
        assert sorted(clusters.resources) == ["Fresh", "marker"]
        assert ejects(clusters, "Fresh")
        assert list(ads.receive().resources) == ["Fresh"]
    assert list(ads.receive().resources) == ["marker"]
    catch_up(door, disco)
    assert ads.receive().type_url == ENDPOINTS


BAD = {
    "not Protobuf": framed(b"\xff\xff\xff"),
    "not UTF-8": framed(b"\x1a\x01\xff"),
    "compressed": b"\x01" + framed(request(ENDPOINTS, "web"))[1:],
    "4 MiB": b"\0" + (2**22 + 1).to_bytes(4),
    "20000 names": framed(b"\x1a\x01a" * 20_001),
    "512 characters": framed(request(ENDPOINTS, "a" * 513)),
    "100 fields": framed(b"\x78\x00" * 101),
}


@pytest.mark.parametrize("cause", BAD)
def test_bad_input_ends_only_its_stream(ads, cause):
    ads.write(BAD[cause])
    status, text = ads.ending()
    assert status == 3
    assert cause in text

    ads.open()
    assert list(ads.ask(ENDPOINTS, "ä" * 512).resources) == ["ä" * 512]


@pytest.mark.parametrize(("rest", "status"), [(b"", 0), (b"\0\0", 3)])
def test_the_client_ends_its_stream(ads, rest, status):
    ads.http2.send_data(ads.stream, rest, end_stream=True)
    ads.flush()
    assert ads.ending()[0] == status


def test_other_types_and_unknown_or_empty_frames_are_ignored(ads):
    ads.subscribe("type.googleapis.com/envoy.config.route.v3.RouteConfiguration", "web")
    ads.socket.sendall(b"\0\0\0\xee\0\0\0\0\0")
    for byte in framed(request(CLUSTERS, "slow")):
        ads.http2.send_data(ads.stream, b"")
        ads.write(bytes([byte]))
    assert ads.receive(ack=False).resources == {"slow": messages.cluster("slow", eject=False)}


def test_another_method_is_unimplemented(ads):
    ads.open("/envoy.service.discovery.v3.AggregatedDiscoveryService/DeltaAggregatedResources")
    assert ads.ending()[0] == 12


def program(*flags):
    argv = door_command("xds", "--socket", "/nonexistent", *flags)
    return subprocess.run(argv, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("listen", "shown"),
    [("", "127.0.0.1:8502"), ("[::]:9", "127.0.0.1:9"), ("[fd00::1]:9", "[fd00::1]:9")],
)
def test_the_bootstrap_needs_no_agent(tmp_path, listen, shown):
    settings = tmp_path / "agent.toml"
    settings.write_text(listen and f'[xds]\nlisten = "{listen}"\nallow = ["fd00::/8"]\n')
    (word,) = program("--print-bootstrap", "--config", settings).stdout.split()
    assert json.loads(word)["xds_servers"][0]["server_uri"] == shown


def test_an_open_or_taken_address_ends_the_start(door):
    exposed, taken = program("--listen", "192.0.2.1:8502"), program("--listen", door.address)
    assert (exposed.returncode, taken.returncode) == (2, 6)
    assert "xds.allow" in exposed.stderr
