"""An application that registers as the manual says, for gunicorn (`wsgi`) and uvicorn (`asgi`).

It reports each worker that is ready. `reported` is for servers without a hook for that.
"""

import os
from contextlib import asynccontextmanager

from discoagent import Disco
from discoagent.aio import AsyncDisco

PORT = int(os.environ["APP_PORT"])
VERIFY = "APP_VERIFY" in os.environ
DISCO = Disco()


def post_worker_init(_worker=None):
    """Report a worker; this is also a hook of gunicorn."""
    os.write(1, f"worker {os.getpid()} of {os.getppid()}\n".encode())


def wsgi():
    DISCO.register("web", port=PORT, shared=True, verify=VERIFY)

    def application(_environ, start_response):
        start_response("200 OK", [])
        return [DISCO.list("web")[0].name.encode()]

    return application


def reported():
    application = wsgi()
    post_worker_init()
    return application


def asgi():
    from fastapi import FastAPI

    @asynccontextmanager
    async def lifespan(_app):
        async with (
            AsyncDisco() as disco,
            await disco.register("web", port=PORT, shared=True, verify=VERIFY),
        ):
            post_worker_init()
            yield

    return FastAPI(lifespan=lifespan)
