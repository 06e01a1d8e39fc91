"""A program without clients that emits to a room, and ends at once."""

from discoagent.adapters.socketio import Manager

manager = Manager(channel="shop", write_only=True)
manager.emit("said", "from outside", to="news")
