"""Monitors: a link has one only while it needs it, and closing one does not stop its socket."""

import asyncio

import zmq

from discoagent.mesh.sockets import LINK_DOWN, LINK_UP, Monitor, new_context, new_dealer
from tests.mesh.peers import Peer, peers
from tests.ports import free_address
from tests.waiting import DEADLINE


async def test_events_after_the_monitor_was_closed() -> None:
    """The I/O thread, which all connections share, does not wait for a reader of the event."""
    with new_context() as context, context.socket(zmq.ROUTER) as router:
        router.set(zmq.LINGER, 0)
        router.set(zmq.RCVTIMEO, int(DEADLINE * 1000))
        port = router.bind_to_random_port("tcp://127.0.0.1")
        with new_dealer(context) as dealer:
            dealer.set(zmq.ROUTING_ID, b"d1")
            Monitor(context, dealer, LINK_UP | LINK_DOWN, lambda *_: None).close()
            dealer.connect(f"tcp://127.0.0.1:{port}")
            dealer.send(b"still there")

            assert router.recv_multipart() == [b"d1", b"still there"]


async def test_an_established_link_needs_no_monitor_of_its_own() -> None:
    """It still notices the end of its peer, and its return."""
    with peers(Peer("a")) as (a,):
        bind = free_address()
        for incarnation in (1, 2):
            with peers(Peer("b", bind=bind, incarnation=incarnation)) as (b,):
                await a.until_linked(b)
                async with asyncio.timeout(DEADLINE):
                    while a.transport._links[bind]._monitor is not None:
                        await a.heartbeat_waits(0.01)
            await a.until(lambda: not a.links[-1][1])

        assert [up for _, up in a.links] == [True, False, True, False]
