"""discoagent's own HTTP API, through a real door."""

from contextlib import closing
from itertools import islice

import pytest

from discoagent.agent.events.watches import WATCHES_PER_USER_MAX
from tests.agent.harness import scratch_directory, start_agent
from tests.benchmarks.kit import load
from tests.doors.door import Host, HttpDoor
from tests.doors.http.event_streams import EVENT_SOURCE, STREAM_TYPE, Stream, told_to_reconnect
from tests.waiting import wait_until


def test_the_json_is_that_of_discoctl(host: Host) -> None:
    """Each route answers what the client library returns."""
    disco = host.disco
    with disco.register("web", port=80, tags=["v2", "<img src=x onerror=alert(1)>"]) as web:
        disco.register("web", port=81, meta={"zone": "a"})
        disco.maint("web/web-81")
        instances = [it.to_json() for it in disco.list("web", all=True)]
        first, second = instances
        for path, expected in {
            "/v1/instances?service=web": [first],
            "/v1/instances?service=web&all": instances,
            "/v1/instances?service=web&all=false": [first],
            "/v1/instances?tag=v2": [first],
            "/v1/instances?tag=v2&tag=v3": [],
            "/v1/instances?all&filter=port+%3E+80": [second],
            "/v1/instances?node=b": [],
            "/v1/instances?service=none": [],
            "/v1/instances/web/web-80@a": first,
            "/v1/instances/web/web-81": second,
            "/v1/resolve/web?tag=v2": [first],
            "/v1/services": disco.services(),
        }.items():
            found = host.door.ask(path)
            assert (found.status, found.json) == (200, expected), path
            assert found.headers["Content-Type"] == "application/json"
        assert host.door.ask("/v1/resolve/web?tag=v2&tag=v3").status == 404
        assert host.door.ask("/v1/status").json["node"] == "a"
        assert [it["node"] for it in host.door.ask("/v1/members").json] == ["a"]
        assert host.door.ask("/v1/why/a").json["state"] == "alive"
        assert host.door.ask("/v1/why/web/web-80@a").json[-1]["kind"] == "added"
        assert host.door.ask("/v1/history?id=web/web-81&since=1h").json[-1]["cause"] == "maint"
        events = host.door.ask("/v1/history").json
        assert host.door.ask("/v1/history?limit=2").json == events[-2:] != events
        assert host.door.ask("/v1/history?limit=0").json["error"]["field"] == "limit"
        web.close()
    assert host.door.ask("/v1/instances?service=web&all&at=-1h").status == 200


def test_order_of_addresses(host: Host) -> None:
    """The best state comes first, then the preferred ones; equal ones change places."""
    disco = host.disco
    for port in range(1, 9):
        disco.register("many", port=port, meta={"zone": "b" if port == 5 else "a"})
    wait_until(lambda: len(host.door.ask("/v1/instances?service=many").json) == 8)
    found = [host.door.ask("/v1/resolve/many?prefer=zone=b").json for _ in range(9)]
    assert {each[0]["port"] for each in found} == {5}
    assert len({each[1]["port"] for each in found}) > 1


@pytest.mark.parametrize(
    ("path", "status", "error"),
    [
        ("/v1/instances?colour=red", 400, "'colour': unknown query parameter of /v1/instances; it"),
        ("/v1/instances?filter=port+%3E", 400, "filter: column 7"),
        ("/v1/instances?node=a&node=b", 400, "node: must be given once, not 2 times"),
        ("/v1/instances/web/none@a", 404, "web/none@a: there is no such instance"),
        ("/v1/resolve/none", 404, "none: no usable instance with a port"),
        ("/v1/resolve/none?prefer=zone", 400, "prefer: must be KEY=VALUE"),
        ("/v1/why/none", 404, "none"),
        ("/v1/watch?filter=port+%3E", 400, "filter: column 7"),
        ("/v1/watch?from=x", 400, "token"),
    ],
)
def test_errors(host: Host, path: str, status: int, error: str) -> None:
    """They are those of the client library, as JSON."""
    found = host.door.ask(path, **EVENT_SOURCE)  # which must not repeat these requests
    assert found.status == status
    assert set(found.json["error"]) == {"code", "kind", "message", "field"}
    assert error in found.json["error"]["message"]


def test_unknown_routes(host: Host) -> None:
    """They are answered without a body."""
    assert host.door.ask("/v1/kv/x")[::2] == (404, b"")
    wrong = host.door.ask("/v1/services", "POST")
    assert (wrong.status, wrong.headers["Allow"], wrong.body) == (405, "GET,HEAD", b"")
    assert host.door.ask("/v1/watch", "HEAD").status == 405


def test_a_body_that_cannot_be_decoded(host: Host) -> None:
    """It is the client's fault, and nothing for the log: see `Host`."""
    path, headers = "/v1/instances/web/x", {"Content_Encoding": "gzip"}
    assert host.door.ask(path, "PUT", "no gzip", **headers).status == 400


def test_events_over_a_restart_of_the_agent() -> None:
    """None is lost or repeated, by one reader nor by one that resumes; the door answers on."""
    with scratch_directory() as directory, Host(directory) as host:
        host.disco.register("db", port=1, static=True)
        stream = Stream(host.door, "/v1/watch?service=db")
        assert stream.next("added")[1]["instance"]["port"] == 1
        token, _ = stream.next("synced")
        assert token is not None
        wider = Stream(host.door, f"/v1/watch?from={token}")
        wider.next("reset")
        wider.close()

        host.stop_agent()
        away = host.door.ask("/v1/instances?service=db")
        assert [it["port"] for it in away.json] == [1]
        assert int(away.headers["X-Disco-Stale-Ms"]) > 0
        assert host.door.ask("/v1/why/a").status == 503
        resumed = Stream(host.door, "/v1/watch?service=db", **{"Last-Event-ID": token})
        host.start_agent()
        host.disco.register("db", port=2, static=True)

        # The door may resume before or after the registration.
        both = {kind: value for _, kind, value in islice(resumed, 2)}
        assert both.keys() == {"added", "synced"}
        for found in (stream.next("added")[1], both["added"]):
            assert (found["instance"]["port"], found["cause"]) == (2, "registered")
        host.disco.deregister("db/db-1")
        for reader in (stream, resumed):
            assert reader.next("removed")[1]["before"]["port"] == 1
            reader.close()


def test_events_from_a_door_that_starts_before_the_agent() -> None:
    """Any status but 200 would end the retries of an EventSource. The same after `max_stale`."""
    waits, brief = r":(\d+), waiting for the agent", {"DISCOAGENT_HTTP__MAX_STALE": "1ms"}
    with (
        scratch_directory() as directory,
        HttpDoor(str(directory / "a.sock"), until=waits, variables=brief) as door,
        closing(Stream(door)) as early,
        closing(Stream(door, "/v1/watch?service=a%20b")) as invalid,
    ):
        assert (early.response.status, early.response.headers["Content-Type"]) == (200, STREAM_TYPE)
        assert early.response.readline() == b": the agent is away\n"
        assert door.ask("/v1/services").status == 503
        assert door.ask("/v1/watch?dc=east&from=x").status == 503  # it may be the own
        assert "Host 'a'" in told_to_reconnect(door, Host="a")  # it does not know its node yet
        with start_agent(directory) as agent:
            early.next("synced")
            *_, last = invalid.response.read().split(b"\n\n")[:-1]
            assert last.startswith(b": services")
            wait_until(lambda: door.ask("/v1/services", Host="a").status == 200)
            assert door.ask("/v1/watch", Host="b", **EVENT_SOURCE).status == 403
            assert agent.stop() == 0
        wait_until(lambda: door.ask("/v1/services").status == 503)
        with closing(Stream(door)) as late, start_agent(directory):
            assert late.response.status == 200
            late.next("synced")


def test_an_event_source_retries_at_the_limit_of_watches(host: Host) -> None:
    """Other clients get an error."""
    with load.Bare(host.agent.socket) as other:
        for number in range(1, WATCHES_PER_USER_MAX + 1):
            other.ask(load.request(number, "watch", services=["none"]))
        assert "the maximum for one user" in told_to_reconnect(host.door)
        assert host.door.ask("/v1/watch").status == 400


def test_parameters_as_people_type_them(host: Host) -> None:
    """The `+` of an offset needs no escape, and a flag is turned off in any case."""
    future = host.door.ask("/v1/instances?at=2999-01-01T12:00:00+01:00").json["error"]
    assert "2999-01-01T11:00:00.000Z is in the future" in future["message"]
    body = {"ttl": "30s", "checks": ["ttl:20s"]}
    assert host.door.ask("/v1/instances/unreported/one", "PUT", body).status == 200
    for flag, count in {"all": 1, "all=Off": 0, "all=%20false": 0}.items():
        assert len(host.door.ask(f"/v1/instances?service=unreported&{flag}").json) == count
    assert host.door.ask("/v1/instances/unreported/one", "DELETE").status == 200
