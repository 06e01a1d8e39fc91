"""`gathering_server.py ADDRESS CALLS`: answer no call until so many are under way."""

import asyncio
import itertools
import sys

import grpc


async def main(address, calls):
    numbers, gathered = itertools.count(1), asyncio.Event()

    async def who(_request, _context):
        if next(numbers) == calls:
            gathered.set()
        await gathered.wait()
        return address.encode()

    methods = {"Who": grpc.unary_unary_rpc_method_handler(who)}
    server = grpc.aio.server(
        handlers=[grpc.method_handlers_generic_handler("example.Hello", methods)],
        options=[("grpc.server.max_pending_requests", 2 * calls)],
    )
    server.add_insecure_port(address)
    await server.start()
    await server.wait_for_termination()


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], int(sys.argv[2])))
