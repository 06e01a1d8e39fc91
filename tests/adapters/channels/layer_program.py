"""A process with a channel layer of any release. Each line of its input calls a function below."""

import asyncio
import json
import sys

from asgiref.sync import async_to_sync

from discoagent.adapters.channels import ChannelLayer


async def send(name, first, end):
    for number in range(first, end):
        await layer.send(name, {"type": "number", "n": number})


async def receive(name, count):
    return [(await layer.receive(name))["n"] for _ in range(count)]


async def view(name, number):
    await send(name, number, number + 1)
    return await receive(name, 1)


async def block(name):
    """Block the event loop while a `receive` waits, until the next line of input."""
    receiving = asyncio.create_task(receive(name, 1))
    await asyncio.sleep(0)
    print("answer null", flush=True)
    sys.stdin.readline()
    return await receiving


async def join(group):
    await layer.group_add(group, channel := await layer.new_channel())
    return channel


async def say(group, number):
    await layer.group_send(group, {"type": "number", "n": number})


async def close():
    await layer.close()


if __name__ == "__main__":
    layer = ChannelLayer(prefix="program", socket=sys.argv[1])
    for function, *arguments in map(json.loads, sys.stdin):
        print("answer", json.dumps(async_to_sync(globals()[function])(*arguments)), flush=True)
