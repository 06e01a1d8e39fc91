"""The adapters behind one blocking interface."""

import asyncio
import ssl
from contextlib import contextmanager
from functools import partial

import httpx
import httpx2
import requests

from discoagent import Disco
from discoagent.adapters import httpx as httpx_adapter
from discoagent.adapters import httpx2 as httpx2_adapter
from discoagent.adapters.requests import Adapter
from discoagent.aio import AsyncDisco

API = "http://api.service.disco.internal"
NO_CONNECTION = (httpx.ConnectError, httpx2.ConnectError, requests.ConnectionError)
NO_ANSWER = (httpx.TransportError, httpx2.TransportError, requests.RequestException)
ADAPTERS = {httpx: httpx_adapter, httpx2: httpx2_adapter}


def _verify(authority):
    return ssl.create_default_context(cafile=authority) if authority else False


@contextmanager
def with_httpx(socket=None, authority=None, library=httpx, **options):
    """Yield `call(method, url, body, timeout, headers)`. A `socket` gives the adapter a client."""
    with Disco(socket) as disco:
        transport = ADAPTERS[library].Transport(
            disco if socket else None, verify=_verify(authority), **options
        )
        with library.Client(transport=transport, follow_redirects=True) as client:
            yield lambda method, url, body=None, timeout=30, headers=None: client.request(
                method, url, content=body, timeout=timeout, headers=headers
            )


@contextmanager
def with_async_httpx(socket=None, authority=None, library=httpx, **options):
    disco = AsyncDisco(socket)
    transport = ADAPTERS[library].AsyncTransport(
        disco if socket else None, verify=_verify(authority), **options
    )
    client = library.AsyncClient(transport=transport, follow_redirects=True)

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


CALLERS = {
    "httpx": with_httpx,
    "async-httpx": with_async_httpx,
    "httpx2": partial(with_httpx, library=httpx2),
    "async-httpx2": partial(with_async_httpx, library=httpx2),
    "requests": with_requests,
}
