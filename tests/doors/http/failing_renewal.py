"""The HTTP door, in which the renewal of the certificate raises MemoryError at SIGUSR1."""

import signal

from discoagent.doors.http import certificate
from discoagent.doors.http.__main__ import main


def fail(_):
    raise MemoryError("on purpose")


if __name__ == "__main__":
    certificate.RENEWAL_SECONDS = 0.01
    signal.signal(signal.SIGUSR1, lambda *_: setattr(certificate.Certificate, "renew", fail))
    main()
