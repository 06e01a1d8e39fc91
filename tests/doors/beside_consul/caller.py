"""A service that registers itself and finds others through one address of Consul's API.

Its arguments are that address, its name, its port, and the services that it calls. For each call
it prints the time, the service, and the answer or the error. Its own answer is its port.
"""

import json
import os
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from http.client import HTTPException
from urllib.request import Request, urlopen

PAUSE, REPORT_SECONDS = 0.05, 0.5


def put(api, path, body=None):
    data = body and json.dumps(body).encode()
    urlopen(Request(f"http://{api}/v1/agent/{path}", data, method="PUT"), timeout=10).close()


def report(api, name):
    while True:
        with suppress(OSError, HTTPException):
            put(api, f"check/pass/service:{name}")
        time.sleep(REPORT_SECONDS)


def serve(listener):
    while True:
        with suppress(OSError), listener.accept()[0] as connection:
            connection.sendall(b"%d" % listener.getsockname()[1])


def follow(api, service, found):
    """Make blocking queries, and keep the index and the list when one fails."""
    index = 0
    while True:
        path = f"health/service/{service}?passing&index={index}"
        with suppress(OSError, HTTPException), urlopen(f"http://{api}/v1/{path}") as answer:
            rows = json.load(answer)
            found[service] = [(it["Node"]["Address"], it["Service"]["Port"]) for it in rows]
            index = answer.headers["X-Consul-Index"]
        time.sleep(PAUSE)


def call(address):
    try:
        with socket.create_connection(address, timeout=10) as connection:
            return int(connection.recv(16))
    except (OSError, ValueError) as error:
        return repr(error)


def main(api, name, port, *called):
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
    listener, found = socket.create_server(("", int(port))), {}
    threading.Thread(target=serve, args=(listener,), daemon=True).start()
    for service in called:
        threading.Thread(target=follow, args=(api, service, found), daemon=True).start()
    put(api, "service/register", {"Name": name, "Port": int(port), "Check": {"TTL": "1h"}})
    threading.Thread(target=report, args=(api, name), daemon=True).start()
    while not signal.sigtimedwait({signal.SIGTERM}, PAUSE):
        for service, addresses in found.copy().items():
            for result in [*map(call, addresses)] or ["no instance"]:
                os.write(1, json.dumps([time.monotonic(), service, result]).encode() + b"\n")
    put(api, f"service/deregister/{name}")


if __name__ == "__main__":
    main(*sys.argv[1:])
