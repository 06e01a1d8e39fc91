"""An engine with Docker's API, whose containers are plain processes. It needs only Python."""

import contextlib
import json
import os
import queue
import secrets
import socket
import socketserver
import subprocess
import threading
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from urllib.parse import parse_qs, urlsplit

VERSION = "1.52"


def inspection(name="box", labels=None, *, env=None, ports=None, health=None, network="bridge"):
    """Return an answer of `/containers/ID/json`.

    `ports`: {"80/tcp": ["ADDRESS:PORT"]}, with None for a port that is only exposed.
    """
    published = {
        inner: outer
        and [dict(zip(("HostIp", "HostPort"), it.rsplit(":", 1), strict=True)) for it in outer]
        for inner, outer in (ports or {}).items()
    }
    return {
        "Id": secrets.token_hex(32),
        "Name": f"/{name}",
        "State": {"Status": "running"} | ({} if health is None else {"Health": {"Status": health}}),
        "Config": {"Labels": labels, "Env": env, "ExposedPorts": {it: {} for it in published}},
        "HostConfig": {
            "NetworkMode": network,
            "PortBindings": {inner: outer for inner, outer in published.items() if outer},
        },
        "NetworkSettings": {
            "Ports": published if published and network != "host" else None,
            "Networks": {network: {}},
        },
    }


class MockEngine:
    """Serves on a socket. A change sends no event, unless the test calls `announce`."""

    def __init__(self, path):
        self.path = str(path)
        self.containers = {}  # by their first names
        self.requests = []
        self.has_events = True
        self.headers = {"Api-Version": VERSION}
        self.failing = set()  # ids whose inspection is an error
        self.hanging = set()  # ids whose inspection gets no answer
        self.streams = []
        self.connections = []
        self._processes = []
        self._server = None

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *_):
        self.stop()
        for process in self._processes:
            process.kill()
            process.wait()

    def start(self):
        self.stopped = threading.Event()
        self._server = _Server(self.path, _Handler)
        self._server.engine = self
        threading.Thread(target=self._server.serve_forever, args=(0.02,)).start()

    def stop(self):
        """End the API; the containers go on."""
        server, self._server = self._server, None
        if server is None:
            return
        server.shutdown()
        os.unlink(self.path)
        self.stopped.set()
        while self.streams:
            self.streams.pop().put(None)
        while self.connections:
            with contextlib.suppress(OSError):
                self.connections.pop().shutdown(socket.SHUT_RDWR)
        server.server_close()

    def restore(self):
        """Start as Docker does from 25.0 on with `live-restore`: every health is `starting`."""
        for it in self.containers.values():
            if "Health" in it["State"]:
                it["State"]["Health"] = {"Status": "starting"}
        self.start()

    def run(self, name, labels=None, *, user=None, **options):
        """Start a container, and return its process."""
        container = inspection(name, labels, **options)
        process = self._launch(container, user)
        self.containers[name] = container
        self.announce("start")
        return process

    def restart(self, name):
        os.kill(self.containers[name]["State"]["Pid"], 9)
        return self._launch(self.containers[name])

    def change(self, name, **state):
        self.containers[name]["State"] |= state

    def announce(self, action):
        for stream in list(self.streams):
            stream.put({"Type": "container", "Action": action, "Actor": {"ID": "0"}})

    def count(self, ending):
        """Return the number of requests whose path ends like this."""
        return sum(it.endswith(ending) for it in self.requests)

    def rows(self, health=None):
        return [
            {
                "Id": it["Id"],
                "Names": [it["Name"]],
                "Image": "registry.example/team/image:1.0",
                "ImageID": f"sha256:{it['Id']}",
                "Labels": it["Config"]["Labels"],
                "State": it["State"]["Status"],
                "Status": "Up 2 minutes",
                "Ports": [
                    {"PrivatePort": int(inner.split("/")[0]), "PublicPort": int(each["HostPort"])}
                    for inner, outer in (it["NetworkSettings"]["Ports"] or {}).items()
                    for each in outer or ()
                ],
            }
            for it in list(self.containers.values())
            if health is None or it["State"].get("Health", {}).get("Status") in health
        ]

    def _launch(self, container, user=None):
        process = subprocess.Popen(["sleep", "600"], user=user)
        self._processes.append(process)
        started = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z")
        container["State"] |= {"Status": "running", "Pid": process.pid, "StartedAt": started}
        return process


class _Server(socketserver.ThreadingUnixStreamServer):
    request_queue_size = 128


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def handle(self):
        self.server.engine.connections.append(self.connection)
        with contextlib.suppress(OSError):
            if not self.server.engine.stopped.is_set():
                super().handle()

    def log_message(self, *_):
        pass

    def do_GET(self):
        engine, url = self.server.engine, urlsplit(self.path)
        engine.requests.append(url.path)
        filters = json.loads(parse_qs(url.query).get("filters", ["{}"])[0])
        known = {it["Id"]: it for it in list(engine.containers.values())}
        match url.path.split("/")[1:]:
            case ["_ping"]:
                self._answer(200, "OK")
            case [version, *_] if version != f"v{VERSION}":
                self._answer(400, {"message": "unsupported version"})
            case [_, "events"] if engine.has_events:
                self._stream(engine)
            case [_, "containers", "json"]:
                self._answer(200, engine.rows(filters.get("health")))
            case [_, "containers", key, "json"] if key in known:
                self._inspect(engine, known[key])
            case _:
                self._answer(404, {"message": "not here"})

    def _inspect(self, engine, container):
        if container["Id"] in engine.hanging:
            engine.stopped.wait()
        elif container["Id"] in engine.failing:
            self._answer(500, {"message": "its layer is damaged"})
        else:
            self._answer(200, container)

    def _answer(self, status, value):
        body = json.dumps(value).encode()
        self.send_response(status)
        for name, text in self.server.engine.headers.items():
            self.send_header(name, text)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _stream(self, engine):
        events = queue.SimpleQueue()
        engine.streams.append(events)
        self.close_connection = True
        self.send_response(200)
        self.send_header("Transfer-Encoding", "chunked")
        self.end_headers()
        while not engine.stopped.is_set() and (event := events.get()):
            line = json.dumps(event).encode() + b"\n"
            for part in (line[:9], line[9:]):  # a chunk need not be a line
                self.wfile.write(b"%x\r\n%s\r\n" % (len(part), part))
