"""A relay between one client and the agent, which stalls at a chosen request or at its answer."""

import os
import select
import socket
import threading
from contextlib import suppress

import msgpack

from discoagent.api.zmtp import CLIENT_OPENING, OPENING, MessageReader, framed


class Link:
    """One side of a relayed connection."""

    def __init__(self, connected, opening):
        self.socket = connected
        self._reader = MessageReader(2**20)
        self.send(opening)

    def fileno(self):
        return self.socket.fileno()

    def send(self, data):
        with suppress(ConnectionError):  # the next read shows the end
            self.socket.sendall(data)

    def read(self):
        """Wait for data, and return the complete messages. Raises ConnectionError at the end."""
        if not (data := self.socket.recv(2**16)):
            raise ConnectionResetError
        self._reader.feed(data)
        return list(iter(self._reader.next, None))


class StallingRelay:
    """Serves one request at a time, so a stall affects all connections, as a hanging agent does.

    `received` and `executed` have the operations since `stall_at`. A registration that is repeated
    for a restarted agent is called "restore" there.
    """

    def __init__(self, agent_path, name):
        self.path = f"{agent_path}.{name}"
        self.received, self.executed = [], []
        self.stalled = threading.Event()
        self._agent_path = agent_path
        self._released = threading.Event()
        self._stall = None
        self._is_open = False

    def open(self):
        self._listener = socket.create_server(self.path, family=socket.AF_UNIX)
        self._is_open = True
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def close(self):
        """Hang up on the client, and drop what has not been passed on."""
        if self._is_open:
            self._is_open = False
            os.unlink(self.path)
            self._listener.shutdown(socket.SHUT_RDWR)
            self.release()
            self._thread.join()
            self._listener.close()

    def stall_at(self, index, message):
        """Keep the "request" or the "answer" with this index, counted from now, until `release`."""
        self.received, self.executed = [], []
        self._released.clear()
        self._stall = (index, message)

    def release(self):
        self._released.set()

    def _run(self):
        agents = {}  # by the client's link
        while self._is_open:
            # The oldest first: like the agent, finish an abandoned connection before its successor.
            ready = _first_readable([*agents, self._listener])
            if ready is self._listener:
                with suppress(OSError):  # `close` has shut the listener down
                    client = Link(self._listener.accept()[0], OPENING)
                    agent = socket.socket(socket.AF_UNIX)
                    agent.connect(self._agent_path)
                    agents[client] = Link(agent, CLIENT_OPENING)
                continue
            try:
                for request in ready.read():
                    self._serve(request, ready, agents[ready])
            except ConnectionError:
                agents.pop(ready).socket.close()
                ready.socket.close()
        for link in (*agents, *agents.values()):
            link.socket.close()

    def _serve(self, request, client, agent):
        _, _, operation, arguments = msgpack.unpackb(request)
        self.received.append("restore" if "updated_ms" in arguments else operation)
        self._wait_if_chosen("request")
        agent.send(framed(request))
        while not (answers := agent.read()):
            pass
        self.executed.append(self.received[-1])
        self._wait_if_chosen("answer")
        client.send(framed(*answers))

    def _wait_if_chosen(self, message):
        if self._stall == (len(self.received) - 1, message):
            self.stalled.set()
            self._released.wait()
        if not self._is_open:
            raise ConnectionAbortedError


def _first_readable(sources):
    poller = select.poll()
    for source in sources:
        poller.register(source, select.POLLIN)
    ready = dict(poller.poll())
    return next(it for it in sources if it.fileno() in ready)
