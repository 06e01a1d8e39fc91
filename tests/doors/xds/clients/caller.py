"""`caller.py TARGET PARALLEL TIMEOUT [OPTIONS]`: call without end on one channel of grpcio.

Each call prints `call ADDRESS` or `call failed CODE DETAILS`, as in caller.js.
OPTIONS are those of the channel, as a JSON object.
"""

import asyncio
import json
import sys

import grpc

PAUSE = 0.02


async def main(target, parallel, seconds, options="{}"):
    channel = grpc.aio.insecure_channel(target, list(json.loads(options).items()))
    who = channel.unary_unary("/example.Hello/Who")

    async def call():
        while True:
            try:
                outcome = (await who(b"", timeout=float(seconds))).decode()
            except grpc.RpcError as error:
                outcome = f"failed {error.code().name} {error.details()}"
            print(f"call {outcome}", flush=True)
            await asyncio.sleep(PAUSE)

    await asyncio.gather(*(call() for _ in range(int(parallel))))


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
