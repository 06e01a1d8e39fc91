"""The versions of this library, of its protocols and of the libraries that it uses."""

import platform
from typing import NamedTuple
lazy import ssl  # it maps megabytes, and each command that waits loads this module

import zmq

from discoagent import __version__
from discoagent.api.protocol import API_VERSION
from discoagent.wire.codec import WIRE_VERSION


class Versions(NamedTuple):
    """As `discoctl version -o json` shows them; `wire` and `api` are numbers of protocols."""

    version: str
    wire: int
    api: int
    python: str
    zmq: str
    pyzmq: str
    openssl: str


def versions() -> Versions:
    """Return the versions that are installed here."""
    return Versions(
        version=__version__,
        wire=WIRE_VERSION,
        api=API_VERSION,
        python=platform.python_version(),
        zmq=zmq.zmq_version(),
        pyzmq=zmq.pyzmq_version(),
        openssl=ssl.OPENSSL_VERSION,
    )
