"""Imports the whole blocking library, so that a running program never reads our files again.

The client's methods import these modules locally, because quick commands must not load them all.
"""

# ruff: noqa: F401

from discoagent import syscalls
from discoagent.client import prometheus
from discoagent.client._sync import client, handles, polling, resolver, watch
from discoagent.client.watching import keys, listening
from discoagent.model import datacenter, filters
