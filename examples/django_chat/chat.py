"""A chat with Django Channels that shows who is in the room. Run it beside the agent of each host:

pip install '.[channels]' uvicorn websockets
uvicorn --app-dir examples/django_chat --lifespan off chat:application

The lines pass through the channel layer in `settings.py`, as in any application of Channels. Only
the list of members calls discoagent, because a channel layer cannot list a group.
"""

import asyncio
import os
from typing import Any
from urllib.parse import parse_qs

from channels.generic.websocket import AsyncJsonWebsocketConsumer
from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import OriginValidator
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.urls import path
from django.views.generic import TemplateView

from discoagent import AgentUnavailable, Disco, TimeoutExpired
from discoagent.aio import AsyncDisco

GROUP = "lobby"
TOPIC = f"django-chat:{GROUP}"
NAME_CHARACTERS_MAX, TEXT_CHARACTERS_MAX = 30, 500

with Disco() as blocking:
    HOST = blocking.status()["node"]
disco = AsyncDisco()


class Member(AsyncJsonWebsocketConsumer):
    """One tab."""

    async def __call__(self, scope: dict[str, Any], receive: Any, send: Any) -> None:
        """Track the user around the consumer: Channels skips `disconnect` after an exception."""
        # A real application takes the name from the login: see scope["user"].
        name = parse_qs(scope["query_string"].decode(errors="replace")).get("name", [""])[0]
        self.name = "".join(filter(str.isprintable, name)).strip()[:NAME_CHARACTERS_MAX] or "guest"
        self.accepted = asyncio.Event()
        async with (
            await disco.track(TOPIC, self.name, {"host": HOST}),
            asyncio.TaskGroup() as tasks,
        ):
            showing = tasks.create_task(self.show_members())
            await super().__call__(scope, receive, send)
            showing.cancel()

    async def connect(self) -> None:
        """Join the group."""
        await self.channel_layer.group_add(GROUP, self.channel_name)
        await self.accept()
        await self.send_json({"you": self.name, "host": HOST})
        self.accepted.set()

    async def disconnect(self, code: int) -> None:
        """Leave the group."""
        await self.channel_layer.group_discard(GROUP, self.channel_name)

    async def receive_json(self, content: object) -> None:
        """Send the tab's line to the group."""
        if isinstance(content, str) and content.strip():
            line = {"name": self.name, "host": HOST, "text": content[:TEXT_CHARACTERS_MAX]}
            await self.channel_layer.group_send(GROUP, {"type": "chat.line", "line": line})

    async def chat_line(self, event: dict[str, Any]) -> None:
        """Show a line of the group."""
        await self.send_json({"line": event["line"]})

    async def show_members(self) -> None:
        """Show the list at each change. A killed server could not announce its users' leaving."""
        await self.accepted.wait()
        is_synced = False
        async with disco.watch_presence(TOPIC) as events:
            async for event in events:
                if is_synced := is_synced or event.kind == "synced":
                    news = {"type": "chat.members", "members": await members()}
                    await self.channel_layer.send(self.channel_name, news)

    async def chat_members(self, event: dict[str, Any]) -> None:
        """Show the list. As an event, it cannot come after the socket's end."""
        await self.send_json({"members": event["members"]})


async def members() -> list[tuple[str, list[str]]]:
    """Return each user, with the host of each tab."""
    while True:
        try:
            present = await disco.presence(TOPIC)
        except (AgentUnavailable, TimeoutExpired):  # a restart of the agent must close no socket
            await asyncio.sleep(0.2)
        else:
            return [(name, [it.get("host") for it in metas]) for name, metas in present.items()]


os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
urlpatterns = [path("", TemplateView.as_view(template_name="chat.html"))]
sockets = URLRouter([path("socket", Member.as_asgi())])
application = ProtocolTypeRouter(
    {"http": get_asgi_application(), "websocket": OriginValidator(sockets, settings.ALLOWED_HOSTS)}
)
