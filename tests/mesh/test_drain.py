"""All received messages are read, whichever call on the socket consumed its signal."""

import asyncio
import contextlib

import zmq

from discoagent.core.entry import ReplicaId
from discoagent.mesh.sockets import routing_id
from discoagent.wire.codec import encode
from tests.mesh.peers import Peer, bind_pair, hello, peers, raw
from tests.waiting import DEADLINE


async def test_a_full_queue_hides_no_answer() -> None:
    """A message that finds no room is dropped; the answer that arrived meanwhile is read."""
    with raw(zmq.ROUTER) as router, raw(zmq.PUB) as publisher, peers(Peer("a")) as (a,):
        for option in (zmq.RCVHWM, zmq.RCVBUF):
            router.set(option, 1)  # as little as there is
        endpoint = bind_pair(router, publisher)
        a.transport.connect(endpoint)
        a.transport.send([endpoint], hello())
        assert await asyncio.to_thread(router.poll, int(DEADLINE * 1000))
        name, _ = router.recv_multipart()
        assert name.startswith(routing_id(a.id))
        await a.until(lambda: a.transport.linked(endpoint))  # or further Hellos are dropped
        while not a.counters["dealer", "full"]:
            a.transport.send([endpoint], hello(2, "c" * 10_000))
        dealer = a.transport._links[endpoint]._dealer

        # In this turn of the loop the answer comes, and calls on the socket consume its signal.
        router.send_multipart([name, encode(hello(3), ReplicaId("x", 1))])
        assert dealer.poll(int(DEADLINE * 1000))
        with contextlib.suppress(zmq.Again):  # libzmq may have made room meanwhile
            while True:
                dealer.send(bytes(10_000), zmq.NOBLOCK)
        a.transport.send([endpoint], hello(4, "c" * 10_000))
        for _ in range(3):  # a few turns: without the drain it would take seconds
            await asyncio.sleep(0)

        assert a.messages == [hello(3)]
