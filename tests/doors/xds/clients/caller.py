"""`caller.py TARGET PARALLEL TIMEOUT [AUTHORITY]`: call without end on one channel of grpcio.

Each call prints `call ADDRESS` or `call failed CODE DETAILS`, as in caller.js.
"""

import asyncio
import sys

import grpc

PAUSE = 0.02


async def main(target, parallel, seconds, authority=None):
    options = [("grpc.default_authority", authority)] if authority else []
    channel = grpc.aio.insecure_channel(target, options)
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
