"""The process settings that the tests and their child processes depend on.

A test of one of these settings sets its own value.
"""

import os
import re
import signal
import tempfile

REMOVED = (
    r"DISCO_(?!TEST_).*|DISCOAGENT_.*|CONSUL_.*|GRPC_XDS_.*|DOCKER_HOST|DJANGO_SETTINGS_MODULE",
    r"FORCE_COLOR|NO_COLOR|CLICOLOR.*|PY_COLORS|PYTHON_COLORS|COLUMNS|LINES|PAGER|LANGUAGE|LC_.*",
    r"SUDO_USER",
    # Desktop terminals and CI runners are often systemd units.
    r"NOTIFY_SOCKET|INVOCATION_ID|JOURNAL_STREAM|WATCHDOG_.*|LISTEN_(PID|FDS)",
    r"PYTHONDONTWRITEBYTECODE",  # hundreds of processes would compile the same modules
    r"PYTHONUNBUFFERED",  # it would hide a missing flush
    r"PYTHONWARNINGS|PYTHONDEVMODE|PYTHONSAFEPATH",
)
PROXIES = r"(?i:(http|https|ws|wss|grpc|all|no)_proxy)"


def normalize(*, keeps_proxies):
    """Override the user's settings. Runs that need a package index keep the proxy variables."""
    removed = re.compile("|".join(REMOVED if keeps_proxies else (*REMOVED, PROXIES)))
    for name in list(filter(removed.fullmatch, os.environ)):
        del os.environ[name]
    os.environ |= {"LANG": "C.UTF-8", "TERM": "xterm"}
    os.umask(0o022)  # the agent refuses group-writable files

    # Socket paths must be short, and other users must be able to reach them.
    if os.access("/tmp", os.W_OK) and not os.statvfs("/tmp").f_flag & os.ST_NOEXEC:
        for name in ("TMPDIR", "TEMP", "TMP"):
            os.environ.pop(name, None)
        tempfile.tempdir = None

    # Background jobs ignore SIGINT and SIGQUIT, and `nohup` SIGHUP. Children would inherit that.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGQUIT, signal.SIG_DFL)
    signal.signal(signal.SIGHUP, signal.SIG_DFL)
