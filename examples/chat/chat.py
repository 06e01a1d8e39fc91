"""A small chat room with presence: it lists the users online on all hosts of the cluster.

python examples/chat/chat.py NAME [--room lobby] [--device tv] [--host 127.0.0.1]

Start it several times, with the same or different names, on one or several hosts. Each process
tracks its user in the topic of the room, with its own address in the meta. A user is online as long
as one of these processes runs. Messages go directly to the addresses in the metas by UDP, because
presence does not carry messages. For browsers, see examples/room.

Commands: `/who` lists the users, `/on DEVICE` changes the device, and Ctrl-D leaves the room.
"""

import argparse
import json
import socket
import sys
import threading
from collections.abc import Iterator

from discoagent import Disco, PresenceEvent


class Room:
    """One device in the room: `people` are the metas of each name, by their refs."""

    def __init__(self, disco: Disco, topic: str, name: str, device: str, host: str) -> None:
        self.name = name
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((host, 0))
        self.people: dict[str, dict[str, dict[str, object]]] = {}
        self.changed = threading.Lock()
        self.events = disco.watch_presence(topic)
        self.me = disco.track(topic, name, self.meta(device))

    def meta(self, device: str) -> dict[str, object]:
        """Return the meta of this device."""
        return {"device": device, "at": self.socket.getsockname()}

    def follow(self) -> None:
        """Update the list of users, and print the changes."""
        for event in self.events:
            if event.key is not None:
                for line in self.take(event, event.key):
                    print(f"* {line}", flush=True)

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
        packet = json.dumps({"from": self.name, "text": text}).encode()
        with self.changed:
            places = [it["at"] for devices in self.people.values() for it in devices.values()]
        mine = list(self.socket.getsockname())
        for place in places:
            if place != mine and isinstance(place, list):
                self.socket.sendto(packet, (place[0], place[1]))

    def receive(self) -> None:
        """Print the messages of other users."""
        while packet := self.socket.recv(65536):
            message = json.loads(packet)
            print(f"{message['from']}: {message['text']}", flush=True)


def main() -> None:
    """Join the room, and send each line of the input."""
    parser = argparse.ArgumentParser(description="joins a chat room over all agents")
    parser.add_argument("name", help="your name; the same name may join several times")
    parser.add_argument("--room", default="lobby", help="name of the room")
    parser.add_argument("--device", default="terminal", help="name of this device")
    parser.add_argument(
        "--host", default="127.0.0.1", help="address at which other hosts reach this one"
    )
    wanted = parser.parse_args()

    with Disco() as disco:
        topic = f"chat:{wanted.room}"
        room = Room(disco, topic, wanted.name, wanted.device, wanted.host)
        for work in (room.follow, room.receive):
            threading.Thread(target=work, daemon=True).start()
        for line in sys.stdin:
            command, _, rest = line.strip().partition(" ")
            if command == "/who":
                print(f"online: {', '.join(room.online())}", flush=True)
            elif command == "/on":
                room.me.update(room.meta(rest))
            else:
                room.send(line.strip())


if __name__ == "__main__":
    main()
