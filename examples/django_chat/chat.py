"""A chat with Django Channels that shows who is in the room. Run it beside the agent of each host:

pip install '.[channels]' uvicorn websockets
uvicorn --app-dir examples/django_chat --lifespan off chat:application

The lines pass through the channel layer in `settings.py`, as in any application of Channels. Only
the list of members calls discoagent, because a channel layer cannot list a group.
"""

import asyncio
import json
import logging
import os
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qs

from channels.exceptions import ChannelFull
from channels.generic.websocket import AsyncJsonWebsocketConsumer
from channels.routing import ProtocolTypeRouter, URLRouter
from channels.security.websocket import OriginValidator
from django.conf import settings
from django.core.asgi import get_asgi_application
from django.urls import path
from django.views.generic import TemplateView

from discoagent import Disco, DiscoError
from discoagent.aio import AsyncDisco

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "settings")
django_application = get_asgi_application()
# Import models only below this line, where Django is set up.

GROUP = "lobby"
TOPIC = f"django-chat:{GROUP}"
NAME_CHARACTERS_MAX, TEXT_CHARACTERS_MAX = 30, 500
PAUSE_SECONDS = 0.1  # changes within this time result in one list

logger = logging.getLogger(__name__)
with Disco() as blocking:
    HOST = blocking.status()["node"]
disco = AsyncDisco(require=False)  # tabs can connect while the agent restarts


class Roster:
    """The member list. All tabs of this process share one watch and one encoded message."""

    def __init__(self) -> None:
        self.message = ""
        self._updated = asyncio.Condition()
        self._stale = asyncio.Event()
        self._tasks: list[asyncio.Task[None]] = []

    async def wait_for_change(self, previous: str) -> str:
        """Return the current message as soon as it differs from `previous`."""
        if not self._tasks:
            self._tasks = [asyncio.create_task(self._watch()), asyncio.create_task(self._refresh())]
        async with self._updated:
            await self._updated.wait_for(lambda: self.message != previous)
            return self.message

    async def _watch(self) -> None:
        while True:
            try:
                async with disco.watch_presence(TOPIC) as events:
                    async for _ in events:
                        self._stale.set()
            except DiscoError as error:
                logger.warning("Cannot watch the members, retrying: %s", error)
            await asyncio.sleep(1)

    async def _refresh(self) -> None:
        while True:
            await self._stale.wait()
            await asyncio.sleep(PAUSE_SECONDS)
            self._stale.clear()
            try:
                present = await disco.presence(TOPIC)
            except DiscoError as error:  # tabs keep the last list meanwhile
                logger.warning("Cannot read the members, retrying: %s", error)
                self._stale.set()
                await asyncio.sleep(1)
                continue
            members = [(name, [it.get("host") for it in metas]) for name, metas in present.items()]
            async with self._updated:
                self.message = json.dumps({"members": members})
                self._updated.notify_all()


roster = Roster()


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

    async def send(self, *args: Any, **kwargs: Any) -> None:
        """Ignore a closed socket: Channels may deliver further events before `disconnect`."""
        with suppress(OSError):
            await super().send(*args, **kwargs)

    async def connect(self) -> None:
        """Join the group."""
        await self.channel_layer.group_add(GROUP, self.channel_name)
        await self.accept()
        await self.send(json.dumps({"you": self.name, "host": HOST}))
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
        await self.send(json.dumps({"line": event["line"]}))

    async def show_members(self) -> None:
        """Show the list at each change. A killed server could not announce its users' leaving."""
        await self.accepted.wait()
        message = ""
        while True:
            message = await roster.wait_for_change(message)
            with suppress(ChannelFull):  # this tab is too slow; it gets a later list
                await self.channel_layer.send(self.channel_name, {"type": "chat.members"})

    async def chat_members(self, event: dict[str, Any]) -> None:
        """Show the current list."""
        await self.send(roster.message)


urlpatterns = [path("", TemplateView.as_view(template_name="chat.html"))]
sockets = URLRouter([path("socket", Member.as_asgi())])
application = ProtocolTypeRouter(
    {"http": django_application, "websocket": OriginValidator(sockets, settings.ALLOWED_HOSTS)}
)
