"""An application for uvicorn that is registered as `api` during its lifespan.

It prints the query of each request. The first server that gets a query `die...` is killed
before it answers; MARK is a path for the marks that tell the others.
"""

import os
import signal
from contextlib import suppress

from discoagent.aio import AsyncDisco


async def app(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        async with AsyncDisco(require=False) as disco:
            await disco.register("api", port=int(os.environ["PORT"]), address="127.0.0.1")
            await send({"type": "lifespan.startup.complete"})
            await receive()
        await send({"type": "lifespan.shutdown.complete"})
        return
    query = scope["query_string"].decode()
    print("got", scope["method"], query, flush=True)
    if query.startswith("die"):
        with suppress(FileExistsError):
            os.mkdir(f"{os.environ['MARK']}-{query}")
            os.kill(os.getpid(), signal.SIGKILL)
    await send({"type": "http.response.start", "status": 204})
    await send({"type": "http.response.body"})
