"""What the proxy needs of its host: a recent haproxy, and its port."""

import errno
import os
import re
import subprocess
lazy import shutil  # it loads libraries of compression, unless the feeder has hidden them

from discoagent.endpoints import Endpoint
from discoagent.system.extras import numbers
from discoagent.system.ports import bind_errno

UNIT = "discoagent-proxy"  # and its user
PORT_DEFAULT = 8400
VERSION_MIN = "2.6"
VERSION_SECONDS = 10.0
# Where systemd finds programs, and an ordinary user's PATH does not.
SYSTEM_PATH = "/usr/local/sbin:/usr/sbin:/sbin"


def haproxy_program() -> str | None:
    """Return the path of haproxy, if this host has it."""
    return shutil.which("haproxy", path=f"{os.environ.get('PATH', os.defpath)}:{SYSTEM_PATH}")


def haproxy_problem() -> str | None:
    """Return why this host's haproxy cannot be the proxy, with the remedy; None if it can."""
    remedy = f"install haproxy {VERSION_MIN} or newer, as with `apt install haproxy`"
    if (program := haproxy_program()) is None:
        return f"haproxy is missing: {remedy}"
    try:
        done = subprocess.run(
            [program, "-v"], capture_output=True, timeout=VERSION_SECONDS, check=True
        )
    except (OSError, subprocess.SubprocessError) as error:
        return f"{program} does not run ({error}): {remedy}"
    found = re.search(r"version (\d+\.\d+)", done.stdout.decode(errors="replace"))
    if found and numbers(found[1]) < numbers(VERSION_MIN):
        return f"{program} has version {found[1]}, which is too old: {remedy}"
    return None


def port_problem(port: int) -> str | None:
    """Return why haproxy could not listen on its port, or None. The host may lack IPv6."""
    for at in (Endpoint("127.0.0.1", port), Endpoint("::1", port)):
        code = bind_errno(at)
        if code == errno.EADDRINUSE:
            return f"another program listens on {at}: stop it, or choose another port"
        if code == errno.EACCES:
            return f"this user may not listen on {at}: choose a port above 1023"
    return None
