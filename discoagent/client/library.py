"""The whole blocking library, so that a running program never reads our files again.

Its modules import each other lazily, because quick commands must not load them all.
"""

# ruff: noqa: F401
# mypy: implicit-reexport

from discoagent import syscalls
from discoagent.client import lookups, prometheus
from discoagent.client._sync import polling, resolver
from discoagent.client._sync.client import Disco
from discoagent.client._sync.handles import Registration, Track
from discoagent.client._sync.watch import (
    KeyWatch,
    Listener,
    MixedWatch,
    PresenceWatch,
    Watch,
    WatchBase,
)
from discoagent.client.calls import Diagnosis, LogLine
from discoagent.client.specs import Spec
from discoagent.client.watching import keys, listening
from discoagent.errors import (
    AgentUnavailable,
    Conflict,
    DatacenterUnreachable,
    DiscoError,
    FilterError,
    InvalidRequest,
    NoInstance,
    Refused,
    TimeoutExpired,
)
from discoagent.model import filters
from discoagent.model.check import Check
from discoagent.model.datacenter import Datacenter
from discoagent.model.instance import Event, Instance, Lifetime, Member, Owner
from discoagent.model.keys import KeyEvent
from discoagent.model.message import Message
from discoagent.model.presence import PresenceEvent, Tracked
