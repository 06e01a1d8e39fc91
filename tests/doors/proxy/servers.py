"""HTTP servers that stand for instances. Each names its port in the header `X-Port`."""

import http.server
import json
import queue
import socket
import threading
from urllib.parse import unquote

from tests.ports import free_port
from tests.waiting import DEADLINE


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def handle(self):
        try:
            super().handle()
        except ConnectionError:  # haproxy closes by a reset
            self.close_connection = True

    def answer(self):
        server = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        server.calls.append((self.command, self.path))
        if server.mode == "hang" or self.path == "/hang":
            server.released.wait(4 * DEADLINE)
        if server.mode == "break":
            self.close_connection = True
        elif self.path == "/stream":
            self.stream()
        elif self.headers.get("Upgrade") == "websocket":
            self.echo()
        elif self.path.startswith("/redirect?"):
            self.respond(302, b"", Location=unquote(self.path.partition("?")[2]))
        else:
            seen = {"path": self.path, "headers": dict(self.headers), "bytes": len(body)}
            self.respond(
                server.mode if type(server.mode) is int else 200, json.dumps(seen).encode()
            )

    do_GET = do_HEAD = do_OPTIONS = do_PUT = do_DELETE = do_POST = do_PATCH = answer  # noqa: N815

    def begin(self, status, headers):
        self.send_response(status)
        for name, value in {"X-Port": self.server.port, **headers}.items():
            self.send_header(name, str(value))
        self.end_headers()

    def respond(self, status, body, **headers):
        self.begin(status, {"Content-Length": len(body), **headers})
        if self.command != "HEAD":
            self.wfile.write(body)

    def stream(self):
        """Send each line of the server's `events`, until None."""
        self.begin(200, {"Transfer-Encoding": "chunked"})
        while line := self.server.events.get():
            self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
        self.server.events.put(None)  # for the other streams
        self.wfile.write(b"0\r\n\r\n")

    def echo(self):
        self.begin(
            101, {"Upgrade": "websocket", "Connection": "Upgrade", "Sec-WebSocket-Accept": ""}
        )
        for line in self.rfile:
            self.wfile.write(line)
        self.close_connection = True

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    """`mode` is a status, "hang", or "break", which closes the connection without a response."""

    request_queue_size = 1024

    def __init__(self, mode=200, address="127.0.0.1", port=None):
        self.address_family = socket.AF_INET6 if ":" in address else socket.AF_INET
        self.mode, self.address, self.port = mode, address, port or free_port()
        self.calls, self.released, self.events = [], threading.Event(), queue.SimpleQueue()
        super().__init__((address, self.port), Handler)
        self._thread = threading.Thread(target=self.serve_forever, args=(0.01,))
        self._thread.start()

    def server_bind(self):
        """Without the reverse lookup of `HTTPServer`."""
        super(http.server.HTTPServer, self).server_bind()

    def close(self):
        self.released.set()
        self.events.put(None)
        self.shutdown()
        self._thread.join()
        self.server_close()
