"""A small chat room across all hosts of the cluster, with presence and broadcasts.

python examples/chat/chat.py NAME [--room lobby] [--device tv]

Start it several times, with the same or different names, on one or several hosts. Each process
tracks its user in the topic of the room, and broadcasts each line on that topic. A user is online
as long as one of these processes runs. For browsers, see examples/room.

Commands: `/who` lists the users, `/on DEVICE` changes the device, and Ctrl-D leaves the room.
"""

import argparse
import sys
import threading
import uuid
from collections.abc import Iterator

from discoagent import Disco, DiscoError, PresenceEvent


def show(line: str) -> None:
    """Print a line. Other users wrote parts of it, so escape what a terminal would obey."""
    text = "".join(c if c.isprintable() else repr(c)[1:-1] for c in line)
    print(f"{text}\n", end="", flush=True)  # in one piece, because several threads print


class Room:
    """One device in the room: `people` are the metas of each name, by their refs."""

    def __init__(self, disco: Disco, topic: str, name: str, device: str) -> None:
        self.disco = disco
        self.topic = topic
        self.name = name
        self.id = uuid.uuid4().hex  # to recognize the own lines, which come back too
        self.people: dict[str, dict[str, dict[str, object]]] = {}
        self.changed = threading.Lock()
        self.events = disco.watch_presence(topic)
        self.messages = disco.listen(topic)  # before `track`: whoever is shown also gets the lines
        self.me = disco.track(topic, name, {"device": device})

    def follow(self) -> None:
        """Update the list of users, and print the changes."""
        for event in self.events:
            if event.key is not None:
                for line in self.take(event, event.key):
                    show(f"* {line}")

    def take(self, event: PresenceEvent, name: str) -> Iterator[str]:
        """Apply one change, and yield lines about it."""
        with self.changed:
            devices = self.people.setdefault(name, {})
            was_here = bool(devices)
            if event.before is not None:
                devices.pop(event.before["ref"], None)
            if event.meta is not None:
                devices[event.meta["ref"]] = event.meta
            if not devices:
                del self.people[name]
        if not was_here:
            yield f"{name} is here"
        if event.kind == "updated":
            yield f"{name} is on {event.meta['device']} now"
        if not devices:
            yield f"{name} left ({event.cause})"

    def online(self) -> Iterator[str]:
        """Yield each user with the devices."""
        with self.changed:
            for name, devices in sorted(self.people.items()):
                yield f"{name} ({', '.join(sorted(str(it['device']) for it in devices.values()))})"

    def send(self, text: str) -> None:
        """Send a line to every other device."""
        self.disco.broadcast(self.topic, "line", {"name": self.name, "text": text, "id": self.id})

    def receive(self) -> None:
        """Print the messages of other devices."""
        for message in self.messages:
            said = message.payload or {}
            if message.kind == "missed":
                show(f"* some lines may be missing ({message.cause})")
            elif message.event == "line" and said.get("id") != self.id:
                show(f"{said.get('name')}: {said.get('text')}")

    def obey(self, line: str) -> None:
        """Execute a command, or send the line."""
        command, _, rest = line.partition(" ")
        if command == "/who":
            show(f"online: {', '.join(self.online())}")
        elif command == "/on":
            self.me.update({"device": rest})
        elif line:
            self.send(line)


def main() -> None:
    """Join the room, and send each line of the input."""
    parser = argparse.ArgumentParser(description="joins a chat room over all agents")
    parser.add_argument("name", help="your name; the same name may join several times")
    parser.add_argument("--room", default="lobby", help="name of the room")
    parser.add_argument("--device", default="terminal", help="name of this device")
    wanted = parser.parse_args()

    with Disco() as disco:
        room = Room(disco, f"chat:{wanted.room}", wanted.name, wanted.device)
        for work in (room.follow, room.receive):
            threading.Thread(target=work).start()  # it ends when the client is closed
        for line in sys.stdin:
            try:
                room.obey(line.strip())
            except DiscoError as error:  # the line is too long, or the agent is away
                show(f"* failed: {error}")


if __name__ == "__main__":
    main()
