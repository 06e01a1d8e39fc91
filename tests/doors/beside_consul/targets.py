"""A program with the servers that checks ask. It prints their ports: HTTP, HTTPS, gRPC, gRPC+TLS.

/status/CODE                  has this status
/expects?NAME=VALUE&…         200 if `method`, `body` and the named headers are so; else 500
/in-turn/KEY/CODE,CODE,…      has these statuses, one for each request; then it never answers
/exhausted/in-turn/KEY/…      answers as soon as a request hangs there

By gRPC, `shop.Cart` and the server as a whole are serving, and `shop.Till` is not.
"""

import threading
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qsl, urlsplit

import grpc
from grpc_health.v1 import health, health_pb2_grpc

from tests.agent.health.servers import TRUSTED_BY_NOBODY, certified

requests = Counter()
exhausted = defaultdict(threading.Event)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(self._status())
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self):
        self.do_GET()

    def _status(self):
        url = urlsplit(self.path)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        match url.path.split("/")[1:]:
            case ["status", code]:
                return int(code)
            case ["expects"]:
                got = {name: ",".join(self.headers.get_all(name)) for name in self.headers}
                got = {name.lower(): value.replace(", ", ",") for name, value in got.items()}
                got |= {"method": self.command, "body": body}
                return 200 if dict(parse_qsl(url.query)).items() <= got.items() else 500
            case ["in-turn", _, codes]:
                left = codes.split(",")[requests[url.path] :]
                requests[url.path] += 1
                if not left:
                    exhausted[url.path].set()
                    threading.Event().wait()
                return int(left[0])
            case ["exhausted", *_]:
                exhausted[url.path.removeprefix("/exhausted")].wait()
                return 200
        return 404

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 128


def serve_http(*, tls):
    server = Server(("127.0.0.1", 0), Handler)
    if tls:
        server.socket = certified().wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_port


def main():
    states = health.HealthServicer()
    states.set("shop.Cart", "SERVING")
    states.set("shop.Till", "NOT_SERVING")
    server = grpc.server(ThreadPoolExecutor(2))
    health_pb2_grpc.add_HealthServicer_to_server(states, server)
    pem = TRUSTED_BY_NOBODY.read_bytes()
    plain = server.add_insecure_port("127.0.0.1:0")
    secure = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(pem, pem)]))
    server.start()
    print("ports", serve_http(tls=False), serve_http(tls=True), plain, secure, flush=True)
    server.wait_for_termination()


if __name__ == "__main__":
    main()
