"""The same chat with Flask-SocketIO, for gunicorn. Only the manager knows of discoagent."""

import os

from flask import Flask
from flask_socketio import SocketIO, join_room

from discoagent.adapters.socketio import Manager

app = Flask(__name__)
sio = SocketIO(app, async_mode=os.environ["ASYNC_MODE"], client_manager=Manager(channel="shop"))
sio.emit("loaded", to="operators")  # with --preload, the manager is in use before the fork


@sio.event
def process():
    return os.getpid()


@sio.event
def enter(who, room):
    join_room(room, sid=who)


@sio.event
def say(room, data):
    sio.emit("said", data, to=room)


@sio.event
def ask(who, data):
    return sio.call("question", data, to=who, timeout=20)
