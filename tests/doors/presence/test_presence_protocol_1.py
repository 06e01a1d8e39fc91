"""Version 1 of Phoenix's protocol at the HTTP door."""

import json

import pytest

from tests.doors.door import HttpDoor
from tests.doors.presence.presence_socket import connected
from tests.phoenix.sockets import OK, ClosedError, error

pytestmark = pytest.mark.thorough

HEARTBEAT = {"topic": "phoenix", "event": "heartbeat", "payload": {}, "ref": "1"}


def frame(topic, event, payload, ref=None):
    return {"topic": topic, "event": event, "payload": payload, "ref": ref}


async def read(client):
    return json.loads(await client.receive_text())


async def ask(client, request):
    await client.send_text(json.dumps(request))
    return await read(client)


@pytest.mark.quick
@pytest.mark.parametrize(("topic", "extra"), [("plain", {}), ('é,"null",\\', {"join_ref": '",'})])
async def test_the_door_serves_it_beside_version_2(host, topic, extra):
    async with connected(host.door) as old, connected(host.door) as new:
        await new.join(topic)
        join = frame(topic, "phx_join", {"broadcasts": True}, 1) | extra
        assert await ask(old, join) == frame(topic, "phx_reply", OK, 1)
        assert await read(old) == frame(topic, "presence_state", {})

        track = frame(topic, "track", {"id": "1", "key": "zoë"}, "2")
        received = [await ask(old, track), await read(old)]
        await new.sees(topic, {"zoë": [{}]})
        assert frame(topic, "phx_reply", OK, "2") in received
        assert frame(topic, "presence_diff", new.diffs()[0]) in received

        host.disco.broadcast(topic, "said", {"text": "語"})
        text = await old.receive_text()
        assert "語" in text
        assert json.loads(text) == frame(topic, "said", {"text": "語"})

        refusal = await ask(old, frame(topic, "shout", {}, "3"))
        assert refusal == frame(topic, "phx_reply", error("event: 'shout' is unknown"), "3")
        assert (await ask(old, frame(topic, "phx_leave", {}, "4")))["payload"] == OK
        await new.sees(topic, {})


@pytest.mark.parametrize(
    ("first", "second", "code"),
    [
        (HEARTBEAT, [None, "2", "phoenix", "heartbeat", {}], 1007),
        ([None, "1", "phoenix", "heartbeat", {}], HEARTBEAT, 1007),
        (HEARTBEAT, {"topic": "phoenix", "event": "heartbeat"}, 1007),
        (HEARTBEAT, HEARTBEAT | {"ref": []}, 1007),
        (HEARTBEAT, HEARTBEAT | {"join_ref": []}, 1007),
        (HEARTBEAT, HEARTBEAT | {"payload": json.loads("[" * 101 + "]" * 101)}, 1007),
        (HEARTBEAT, HEARTBEAT | {"payload": "x" * 70_000}, 1009),
    ],
)
async def test_a_bad_frame_or_a_change_of_version_closes_the_socket(host, first, second, code):
    async with connected(host.door) as client:
        await ask(client, first)
        with pytest.raises(ClosedError, match=str(code)):
            await ask(client, second)


async def test_phx_error_has_the_join_ref_as_its_ref(host):
    with HttpDoor(host.agent.socket, module="tests.doors.presence.failing_watches") as door:
        async with connected(door) as client:
            for topic, extra in [("without", {}), ("with", {"join_ref": "7"})]:
                await ask(client, frame(topic, "phx_join", {}, "1") | extra)
                await read(client)
                with host.disco.track(topic, "alice"):
                    assert await read(client) == frame(
                        topic, "phx_error", {}, extra.get("join_ref")
                    )
