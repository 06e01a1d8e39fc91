"""A program that registers a gRPC server, calls it as `xds:///echo`, and prints the answer.

Its arguments are the command line of `discoctl`. gRPC takes its bootstrap from the environment.
"""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import grpc


def discoctl(*words):
    subprocess.run([*sys.argv[1:], *words], check=True, stdout=subprocess.DEVNULL)


def main():
    methods = {"Say": grpc.unary_unary_rpc_method_handler(lambda request, _: request.upper())}
    handler = grpc.method_handlers_generic_handler("Echo", methods)
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    port = str(server.add_insecure_port("127.0.0.1:0"))
    server.start()
    discoctl("register", "echo", "--id=echo", "--static", "--address=127.0.0.1", "--port", port)
    with grpc.insecure_channel("xds:///echo") as channel:
        print(channel.unary_unary("/Echo/Say")(b"hello", timeout=20, wait_for_ready=True).decode())
    discoctl("deregister", "echo")
    server.stop(None)


if __name__ == "__main__":
    main()
