"""A gRPC client that prints which instance of server.py answers each call. It needs only grpcio.

export GRPC_XDS_BOOTSTRAP_CONFIG=$(discoagent-xds --print-bootstrap)
python examples/grpc/client.py xds:///hello [CALLS]

All calls use one channel. Start and drain servers while it runs, and see the answers change.
"""

import argparse
import contextlib
import itertools
import sys
import time

import grpc


def main() -> int:
    """Call five times a second; return 1 if a call has failed."""
    parser = argparse.ArgumentParser(description="prints which instance answers each gRPC call")
    parser.add_argument("target", help="what to dial, such as xds:///hello")
    parser.add_argument("calls", type=int, nargs="?", help="number of calls; by default no end")
    wanted = parser.parse_args()

    code = 0
    with grpc.insecure_channel(wanted.target) as channel, contextlib.suppress(KeyboardInterrupt):
        who = channel.unary_unary("/example.Hello/Who")
        for _ in itertools.count() if wanted.calls is None else range(wanted.calls):
            try:
                print(who(b"", timeout=5).decode(), flush=True)
            except grpc.RpcError as error:
                print(f"{error.code().name}: {error.details()}", file=sys.stderr)
                code = 1
            time.sleep(0.2)
    return code


if __name__ == "__main__":
    sys.exit(main())
