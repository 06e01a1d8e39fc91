"""Connects a client of the channel protocol to the HTTP door's WebSocket."""

from contextlib import asynccontextmanager

import aiohttp

from tests.phoenix.sockets import Client, ClosedError


@asynccontextmanager
async def connected(door, **options):
    url = f"http://127.0.0.1:{door.port}/v1/socket/websocket?vsn=2.0.0"
    async with aiohttp.ClientSession() as session, session.ws_connect(url, **options) as socket:

        async def receive():
            message = await socket.receive()
            if message.type is not aiohttp.WSMsgType.TEXT:
                raise ClosedError(message.data)
            return message.data

        client = Client(socket.send_str, receive)
        client.subprotocol = socket.protocol
        yield client
