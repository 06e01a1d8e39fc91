"""A chat of python-socketio, for uvicorn. Only the manager knows of discoagent."""

import os

import socketio

from discoagent.adapters.socketio import AsyncManager

channel = os.environ.get("CHANNEL", "shop")
sio = socketio.AsyncServer(async_mode="asgi", client_manager=AsyncManager(channel=channel))
app = socketio.ASGIApp(sio)


@sio.event
async def process(sid):
    return os.getpid()


@sio.event
async def enter(sid, who, room):
    await sio.enter_room(who, room)


@sio.event
async def say(sid, room, data):
    await sio.emit("said", data, to=room)


@sio.event
async def ask(sid, who, data):
    return await sio.call("question", data, to=who, timeout=20)
