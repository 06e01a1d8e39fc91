"""The programs of `test_traffic.py`.

`python -m tests.lab.steered COLOUR` serves `web` with that tag, and answers with it.
`python -m tests.lab.steered` calls it in all ways without end, and prints `WAY ANSWER` each time.
"""

import json
import os
import random
import sys
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.request import ProxyHandler, Request, build_opener

import dns.message
import dns.query
import httpx

from discoagent import Disco
from discoagent.adapters.httpx import Transport
from tests.waiting import DEADLINE

PORT = 8080
WAYS = ("haproxy", "dns", "consul", "xds", "httpx")
CALL_INTERVAL = 0.01  # seconds, so that the agents get CPU time too


def serve(colour):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Length", str(len(colour)))
            self.end_headers()
            self.wfile.write(colour.encode())

        def handle(self):
            with suppress(ConnectionResetError):  # haproxy ends its checks with a reset
                super().handle()

        def log_message(self, *_):
            pass

    with (
        ThreadingHTTPServer(("0.0.0.0", PORT), Handler) as server,
        Disco(timeout=DEADLINE) as disco,
    ):
        print(
            "registered", disco.register("web", port=PORT, tags=[colour]).instance.state, flush=True
        )
        server.serve_forever()


class Ways:
    def __init__(self):
        self._opener = build_opener(ProxyHandler({}))
        self._adapted = httpx.Client(transport=Transport(), timeout=DEADLINE)

    def _get(self, url, **headers):
        with self._opener.open(Request(url, headers=headers), timeout=DEADLINE) as response:
            return response.read().decode()

    def _call_one_of(self, weights):
        (host,) = random.choices(list(weights), list(weights.values()))
        return self._get(f"http://{host}:{PORT}/")

    def haproxy(self):
        return self._get("http://127.0.0.1:8001/")

    def dns(self):
        question = dns.message.make_query("web.service.disco.internal", "SRV")
        answer = dns.query.tcp(question, "127.0.0.1", DEADLINE, 8600)
        addresses = {it.name: it[0].address for it in answer.additional}
        return self._call_one_of({addresses[it.target]: it.weight for it in answer.answer[0]})

    def consul(self):
        found = json.loads(self._get("http://127.0.0.1:8500/v1/health/service/web?passing"))
        services = [it["Service"] for it in found]
        return self._call_one_of({it["Address"]: it["Weights"]["Passing"] for it in services})

    def xds(self):
        return self._get("http://127.0.0.1:10000/", Host="web")

    def httpx(self):
        return self._adapted.get("http://web.service.disco.internal/").text


def call(way):
    while True:
        try:
            answer = way()
        except Exception as error:  # noqa: BLE001 - the test shows it
            answer = f"failed: {error!r}"
        os.write(1, f"{way.__name__} {answer}\n".encode())
        time.sleep(CALL_INTERVAL)


if __name__ == "__main__":
    if sys.argv[1:]:
        serve(sys.argv[1])
    else:
        ways = Ways()
        for name in WAYS:
            threading.Thread(target=call, args=(getattr(ways, name),)).start()
