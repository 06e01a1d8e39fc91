"""The connections of the TLS listener.

Any host may open them, even without a token, and each costs more memory than a plain one. So they
have lower limits. Handshakes are counted apart, so that silent clients displace no established one.
"""

import asyncio
import ssl
from collections.abc import Callable

from discoagent.doors.http.certificate import Certificate
from discoagent.doors.http.connections import Connections, RefusedConnection
from discoagent.doors.http.tls_connection import TlsConnection
from discoagent.system.troubles import Troubles

TLS_HANDSHAKES_MAX = 256  # as many as may be established, so that a burst is served whole
TLS_HANDSHAKES_MIN = 64  # they have room even if the door has no place free
TLS_HANDSHAKE_SECONDS = 10.0
TLS_CONNECTIONS_MAX = 256
_LIMIT_REMEDY = "`ss -tn` shows their clients"


class TlsListener:
    """Makes and counts the connections. `accept` makes the protocol of an established one."""

    def __init__(
        self,
        certificate: Certificate,
        accept: Callable[[], asyncio.Protocol],
        connections: Connections,
    ) -> None:
        self._certificate = certificate
        self._accept = accept
        self._connections = connections
        # Both have the oldest first.
        self._handshakes: dict[TlsConnection, asyncio.TimerHandle] = {}
        self._established: dict[TlsConnection, None] = {}
        self._at_limit, self._failures = Troubles("connections"), Troubles("tls")

    def accept(self) -> asyncio.Protocol:
        """Return the protocol of a new connection."""
        return TlsConnection(self._certificate.context, self)

    def close(self) -> None:
        """End the handshakes that are under way."""
        for connection in list(self._handshakes):
            self._drop(connection)

    def opened(self, connection: TlsConnection) -> None:
        """Count a handshake. At the limit it takes the place of the oldest."""
        # Each handshake is an open file, and the door must keep some to reach the agent.
        most = min(max(self._connections.places_free(), TLS_HANDSHAKES_MIN), TLS_HANDSHAKES_MAX)
        while len(self._handshakes) >= most:
            self._drop(next(iter(self._handshakes)))
            self._report_limit(f"{most} TLS handshakes", "closes the oldest")
        loop = asyncio.get_running_loop()
        self._handshakes[connection] = loop.call_later(TLS_HANDSHAKE_SECONDS, connection.abort)

    def established(self, connection: TlsConnection) -> asyncio.Protocol:
        """Count a connection. At the limit it takes the place of the oldest idle one."""
        self._forget(connection)
        if len(self._established) >= TLS_CONNECTIONS_MAX:
            what = f"{TLS_CONNECTIONS_MAX} TLS connections"
            idle = next(filter(self._connections.is_idle, self._established), None)
            if idle is None:
                self._report_limit(what, "refuses new ones")
                return RefusedConnection()
            self._drop(idle)
            self._report_limit(what, "closes idle ones")
        self._established[connection] = None
        return self._accept()

    def failed(self, connection: TlsConnection, error: ssl.SSLError) -> None:
        """Report a failed handshake."""
        host, *_ = connection.get_extra_info("peername") or ("an unknown address",)
        cause, remedy = _explained(error.reason or "an error")
        text = f"the TLS handshake with a client at {host} failed: {cause}"
        self._failures.report(error.reason, text, remedy)

    def closed(self, connection: TlsConnection) -> None:
        """Stop counting a connection."""
        self._forget(connection)

    def _drop(self, connection: TlsConnection) -> None:
        self._forget(connection)
        connection.abort()

    def _forget(self, connection: TlsConnection) -> None:
        self._established.pop(connection, None)
        if (timeout := self._handshakes.pop(connection, None)) is not None:
            timeout.cancel()

    def _report_limit(self, what: str, effect: str) -> None:
        text = f"{what} are open, the maximum, so the door {effect}"
        self._at_limit.report(effect, text, _LIMIT_REMEDY)


def _explained(reason: str) -> tuple[str, str]:
    """Return the cause and the remedy for OpenSSL's reason of a failed handshake."""
    if reason == "HTTP_REQUEST":
        return "it speaks plain HTTP", "let it use https://"
    if "ALERT" in reason and ("CERTIFICATE" in reason or "UNKNOWN_CA" in reason):
        return (
            f"it does not accept the certificate ({reason})",
            "check the client's CA, and the names and the dates in the certificate",
        )
    return f"OpenSSL reports {reason}", "the client must speak TLS 1.2 or later"
