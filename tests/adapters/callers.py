"""The three adapters behind one blocking interface."""

import asyncio
import ssl
from contextlib import contextmanager

import httpx
import requests

from discoagent import Disco
from discoagent.adapters.httpx import AsyncTransport, Transport
from discoagent.adapters.requests import Adapter
from discoagent.aio import AsyncDisco

API = "http://api.service.disco.internal"
NO_CONNECTION = (httpx.ConnectError, requests.ConnectionError)
NO_ANSWER = (httpx.TransportError, requests.RequestException)


def _verify(authority):
    return ssl.create_default_context(cafile=authority) if authority else False


@contextmanager
def with_httpx(socket=None, authority=None, **options):
    """Yield `call(method, url, body, timeout, headers)`. A `socket` gives the adapter a client."""
    with Disco(socket) as disco:
        transport = Transport(disco if socket else None, verify=_verify(authority), **options)
        with httpx.Client(transport=transport, follow_redirects=True) as client:
            yield lambda method, url, body=None, timeout=30, headers=None: client.request(
                method, url, content=body, timeout=timeout, headers=headers
            )


@contextmanager
def with_async_httpx(socket=None, authority=None, **options):
    disco = AsyncDisco(socket)
    transport = AsyncTransport(disco if socket else None, verify=_verify(authority), **options)
    client = httpx.AsyncClient(transport=transport, follow_redirects=True)

    async def streamed(parts):
        for part in parts:
            yield part

    def call(method, url, body=None, timeout=30, headers=None):
        content = body if isinstance(body, bytes | None) else streamed(body)
        return runner.run(
            client.request(method, url, content=content, timeout=timeout, headers=headers)
        )

    with asyncio.Runner() as runner:
        try:
            yield call
        finally:
            runner.run(client.aclose())
            runner.run(disco.close())


@contextmanager
def with_requests(socket=None, authority=None, **options):
    with Disco(socket) as disco, requests.Session() as session:
        for scheme in ("http://", "https://"):
            session.mount(scheme, Adapter(disco if socket else None, **options))
        yield lambda method, url, body=None, timeout=30, headers=None: session.request(
            method, url, data=body, timeout=timeout, headers=headers, verify=authority or True
        )


CALLERS = {"httpx": with_httpx, "async-httpx": with_async_httpx, "requests": with_requests}
