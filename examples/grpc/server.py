"""A gRPC server that answers each call with its own address. It needs only grpcio.

discoctl run hello --port 50051 --check tcp --drain 1s -- python examples/grpc/server.py 50051

It has no code for discoagent or xDS. Its messages are plain bytes, so that it needs no protoc.
"""

import argparse
import signal
from concurrent.futures import ThreadPoolExecutor

import grpc

STOP = {signal.SIGINT, signal.SIGTERM}


def main() -> None:
    """Serve until SIGINT or SIGTERM, and then finish the calls under way."""
    parser = argparse.ArgumentParser(description="answers each gRPC call with its own address")
    parser.add_argument("port", type=int, help="port to listen on")
    parser.add_argument("--host", default="127.0.0.1", help="address to listen on, such as [::]")
    wanted = parser.parse_args()
    address = f"{wanted.host}:{wanted.port}"
    signal.pthread_sigmask(signal.SIG_BLOCK, STOP)  # before gRPC starts its threads

    who = grpc.unary_unary_rpc_method_handler(lambda _request, _context: address.encode())
    hello = grpc.method_handlers_generic_handler("example.Hello", {"Who": who})
    # By default, a second server would silently share the port.
    server = grpc.server(ThreadPoolExecutor(), [hello], options=[("grpc.so_reuseport", 0)])
    try:
        server.add_insecure_port(address)
    except RuntimeError:
        parser.exit(1, f"cannot listen on {address}\n")
    server.start()
    signal.sigwait(STOP)
    server.stop(grace=5).wait()


if __name__ == "__main__":
    main()
