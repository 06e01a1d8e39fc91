"""Servers of Socket.IO in the test's process, which have one interface for both managers.

Their clients use long polling, through WSGI or ASGI and without a socket.
"""

import asyncio
import json
import threading
from concurrent.futures import Future

import httpx
import socketio

from discoagent.adapters.socketio import AsyncManager, Manager
from tests.waiting import DEADLINE

# A poll that gets nothing ends with the server's ping.
OPTIONS = {"ping_interval": DEADLINE, "monitor_clients": False}
URL = "http://127.0.0.1/socket.io/?EIO=4&transport=polling"


class ThreadSite:
    def __init__(self, socket, channel, **options):
        self.manager = Manager(channel=channel, socket=socket, **options)
        self.server = socketio.Server(
            async_mode="threading", client_manager=self.manager, **OPTIONS
        )
        self._http = httpx.Client(transport=httpx.WSGITransport(socketio.WSGIApp(self.server)))

    def run(self, result):
        """Return the outcome of a call of the server."""
        return result

    def request(self, method, url, content=None):
        return self.run(self._http.request(method, url, content=content)).raise_for_status().text

    def emit(self, *arguments, **options):
        self.run(self.server.emit(*arguments, **options))

    def close(self):
        self.manager.close()


class LoopSite(ThreadSite):
    def __init__(self, socket, channel, **options):
        self.manager = AsyncManager(channel=channel, socket=socket, **options)
        self.server = socketio.AsyncServer(
            async_mode="asgi", client_manager=self.manager, **OPTIONS
        )
        self._http = httpx.AsyncClient(transport=httpx.ASGITransport(socketio.ASGIApp(self.server)))
        self.start_loop()

    def start_loop(self):
        started = Future()

        async def serve():
            over = asyncio.Event()
            started.set_result((asyncio.get_running_loop(), over))
            await over.wait()

        self._thread = threading.Thread(target=asyncio.run, args=[serve()], daemon=True)
        self._thread.start()
        self.loop, self._over = started.result(DEADLINE)

    def end_loop(self):
        self.loop.call_soon_threadsafe(self._over.set)
        self._thread.join(DEADLINE)
        assert not self._thread.is_alive()

    def run(self, result):
        return asyncio.run_coroutine_threadsafe(result, self.loop).result(2 * DEADLINE)

    def close(self):
        self.end_loop()
        super().close()


class Client:
    """A client that is connected to the namespace `/`."""

    def __init__(self, site):
        self._site = site
        self._url = f"{URL}&sid={json.loads(site.request('GET', URL)[1:])['sid']}"
        self._packets = []
        self.send("40")
        self.sid = json.loads(self.packet()[2:])["sid"]

    def send(self, *packets):
        self._site.request("POST", self._url, "\x1e".join(packets))

    def packet(self):
        if not self._packets:
            self._packets = self._site.request("GET", self._url).split("\x1e")
        assert self._packets[0] != "2", "nothing has come"
        return self._packets.pop(0)

    def event(self):
        """Return the next event's name and arguments."""
        packet = self.packet()
        assert packet.startswith("42["), packet
        return json.loads(packet[2:])
