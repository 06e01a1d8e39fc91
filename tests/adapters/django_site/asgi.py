"""WebSockets in groups, and a worker. The path of a socket names its group.

A socket first gets the name of its channel. It sends bytes for its group, or one of these texts:
`say TEXT` for its group, `tell CHANNEL TEXT` for one socket, and `job NAME` for a worker.
"""

import os
from typing import Any

import django
from asgiref.sync import async_to_sync
from channels.consumer import SyncConsumer
from channels.generic.websocket import AsyncWebsocketConsumer
from channels.routing import ChannelNameRouter, ProtocolTypeRouter

django.setup()


class Member(AsyncWebsocketConsumer):
    async def connect(self) -> None:
        self.group = self.scope["path"].strip("/")
        await self.channel_layer.group_add(self.group, self.channel_name)
        await self.accept()
        await self.send(self.channel_name)

    async def disconnect(self, code: int) -> None:
        await self.channel_layer.group_discard(self.group, self.channel_name)

    async def receive(self, text_data: str = "", bytes_data: bytes | None = None) -> None:
        layer = self.channel_layer
        match text_data.split():
            case ["say", text]:
                await layer.group_send(self.group, {"type": "show", "text": text})
            case ["tell", channel, text]:
                await layer.send(channel, {"type": "show", "text": text})
            case ["job", name]:
                await layer.send("jobs", {"type": "run", "name": name, "for": self.channel_name})
            case _:
                await layer.group_send(self.group, {"type": "show", "bytes": bytes_data})

    async def show(self, event: dict[str, Any]) -> None:
        await self.send(event.get("text"), event.get("bytes"))


class Worker(SyncConsumer):
    def run(self, event: dict[str, Any]) -> None:
        result = {"type": "show", "text": f"{event['name']} {os.getpid()}"}
        async_to_sync(self.channel_layer.send)(event["for"], result)


application = ProtocolTypeRouter(
    {"websocket": Member.as_asgi(), "channel": ChannelNameRouter({"jobs": Worker.as_asgi()})}
)
