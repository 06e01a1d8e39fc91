"""A real `discoagent-http` with a TLS listener, and the certificates for it.

with TlsDoor(agent.socket, directory) as door:
    door.ask_tls("/metrics")  # with READ_TOKEN, at door.tls_port; `door.ask` is the plain listener

Other clients take the file `LOCALHOST` as their CA. Its certificate is for localhost and 127.0.0.1.
"""

import http.client
import json
import re
import socket
import ssl
import time
from functools import cache

from tests.agent.health.servers import TRUSTED_BY_NOBODY as LOCALHOST
from tests.doors.door import Answer, HttpDoor
from tests.waiting import DEADLINE

READ_TOKEN, TOKEN = "only-to-read", "also-to-write"


def block(pem, label):
    """Return the "CERTIFICATE" or the "PRIVATE KEY" of a file that has both."""
    return re.search(rf"(?s)-----BEGIN {label}-----.*-----END {label}-----\n", pem.read_text())[0]


def dated(begin, end):
    """Return the certificate of `LOCALHOST`, valid between so many days from now.

    Its signature is then wrong, which only a client would notice.
    """
    der = ssl.PEM_cert_to_DER_cert(block(LOCALHOST, "CERTIFICATE"))
    first, last = (time.gmtime(time.time() + days * 86_400) for days in (begin, end))
    dates = time.strftime("%y%m%d%H%M%SZ\x18\x0f", first) + time.strftime("%Y%m%d%H%M%SZ", last)
    return ssl.DER_cert_to_PEM_cert(re.sub(rb"\d{12}Z\x18\x0f\d{14}Z", dates.encode(), der))


def write_secret(path, text):
    """Replace a file in one step, so that a door never reads a part of it."""
    new = path.with_name(f"{path.name}.new")
    new.write_text(text)
    new.chmod(0o600)
    new.replace(path)


def write_files(directory, **settings):
    """Write a configuration with TLS and both kinds of tokens; return its path.

    `settings` are further keys of [http]. `token_file="token"` makes the door take TOKEN, too.
    """
    write_secret(directory / "http.pem", block(LOCALHOST, "CERTIFICATE"))
    write_secret(directory / "http.key", block(LOCALHOST, "PRIVATE KEY"))
    write_secret(directory / "read.token", READ_TOKEN)
    write_secret(directory / "token", TOKEN)
    keys = {
        "tls_listen": "127.0.0.1:0",
        "tls_cert_file": "http.pem",
        "tls_key_file": "http.key",
        "read_token_file": "read.token",
        **settings,
    }
    file = directory / "tls.toml"
    file.write_text("".join(f"http.{key} = {json.dumps(it)}\n" for key, it in keys.items()))
    return file


@cache
def trusting():
    """Return the context of a client that verifies the certificate `LOCALHOST`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(LOCALHOST)
    return context


class TlsDoor(HttpDoor):
    """A running door with both listeners."""

    def __init__(self, socket, directory, settings=None, **options):
        """`settings` are those of `write_files`, and `options` those of `HttpDoor`."""
        file = write_files(directory, **(settings or {}))
        super().__init__(socket, "--config", str(file), **options)
        self.tls_port = int(self.line(r"serving TLS on \S+:(\d+)$")[1])

    def connect(self, context=None):
        """Return a socket after its handshake."""
        with socket.create_connection(("127.0.0.1", self.tls_port), DEADLINE) as plain:
            return (context or trusting()).wrap_socket(plain, server_hostname="localhost")

    def ask_tls(self, path, method="GET", body=None, token=READ_TOKEN, **headers):
        """Make a request over TLS, on a connection of its own."""
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        if token is not None:
            named["Authorization"] = f"Bearer {token}"
        connection = http.client.HTTPSConnection(
            "127.0.0.1", self.tls_port, timeout=DEADLINE, context=trusting()
        )
        try:
            sent = body if body is None or isinstance(body, bytes) else json.dumps(body)
            connection.request(method, path, sent, named)
            response = connection.getresponse()
            return Answer(response.status, dict(response.getheaders()), response.read())
        finally:
            connection.close()
