"""gRPC's own health service, as a program: its threads stay out of the process of the tests.

It prints a plain port and one with TLS. Each line `NAME STATUS` on its input sets a status.
"""

import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from grpc_health.v1 import health, health_pb2_grpc

if __name__ == "__main__":
    server, service = grpc.server(ThreadPoolExecutor(2)), health.HealthServicer()
    health_pb2_grpc.add_HealthServicer_to_server(service, server)
    pem = Path(__file__).with_name("shop.example.pem").read_bytes()
    plain = server.add_insecure_port("127.0.0.1:0")
    secure = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([(pem, pem)]))
    for each in ("shop.Cart", "x" * 300):
        service.set(each, "SERVING")
    service.set("shop.Closed", "NOT_SERVING")
    server.start()
    print("ports", plain, secure, flush=True)
    for line in sys.stdin:
        service.set(*line.split())
