"""Makes each call of a client for the first time, during a shortage. It imports little itself.

The arguments are the client's class, a socket, the shortage, and what the client has done before.
Each line of the input is a call, which a fork makes. After a failure, the next line repeats it.
"""

import asyncio
import inspect
import json
import os
import sys
from importlib import import_module

import discoagent
from tests import shortages


async def result(value):
    return await value if inspect.isawaitable(value) else value


async def first(stream):
    stream = await result(stream)
    return await anext(stream) if hasattr(stream, "__anext__") else next(stream)


async def attempt(source, names):
    """Return None, or the text of the error."""
    try:
        await result(eval(source, names))
    except Exception as error:  # noqa: BLE001 - the test judges it
        return f"{type(error).__name__}: {error}"
    return None


async def call(source, kind, socket, shortage, before):
    disco = kind(socket, timeout=30)
    names = {"disco": disco, "discoagent": discoagent, "first": first}
    if before != "nothing":
        await result(disco.ping())
    if source.startswith("web."):
        check = discoagent.Check.ttl("1h")
        names["web"] = await result(disco.register("web", port=1, ttl="1h", check=check))
    if source.startswith("bob."):
        names["bob"] = await result(disco.track("room", "bob", ttl="1h"))
    print("ready", flush=True)
    sys.stdin.readline()
    with shortages.short_of(shortage):
        error = await attempt(source, names)
    if error is not None:
        print("outcome", json.dumps(error), flush=True)
        sys.stdin.readline()
        error = await attempt(source, names)
    await result(disco.close())
    print("outcome", json.dumps(error), flush=True)


if __name__ == "__main__":
    shortages.obey_thread_limit()
    name, *arguments = sys.argv[1:]
    client = getattr(import_module("discoagent" if name == "Disco" else "discoagent.aio"), name)
    while line := sys.stdin.readline():
        if (child := os.fork()) == 0:
            asyncio.run(call(json.loads(line), client, *arguments))
            os._exit(0)
        print("ended", os.waitpid(child, 0)[1], flush=True)
