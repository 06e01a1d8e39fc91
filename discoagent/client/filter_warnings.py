"""Logs the warning about a filter once, however often a program uses that filter."""

import logging

from discoagent.system.troubles import NEVER, Troubles

log = logging.getLogger("discoagent.client.filters")
warnings = Troubles(None, repeats=NEVER, log=log)
