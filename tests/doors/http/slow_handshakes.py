"""The HTTP door that waits for TLS handshakes, however long a test takes to make hundreds."""

from discoagent.doors.http import tls_listener
from discoagent.doors.http.__main__ import main

if __name__ == "__main__":
    tls_listener.TLS_HANDSHAKE_SECONDS = 600
    main()
