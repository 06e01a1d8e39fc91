"""The changes that get an fsync, because nothing would repeat them after a power loss.

fsync      static instances and leases, with their end, draining and maintenance;
           the maintenance of the node, and the definitions of its checks
no fsync   instances of processes, which end with the host;
           metas, renewals and results of checks, which are too frequent
"""

from discoagent.agent.host.credentials import process_of
from discoagent.agent.stored.node_health import StoredNode
from discoagent.core.effects import EntryEvent
from discoagent.core.entry import CauseWord, Entry, Kind
from discoagent.model.check import of

_SERVICE = Kind.SERVICE  # quicker than the enum's attribute
# The entries that a start restores are in its first batch, which is always synced.
_EXEMPT_CAUSES = (CauseWord.CHECK, CauseWord.NODE_RETURNED)


def outlasts_boot(entry: Entry | None) -> bool:
    """Return whether this is a static or leased instance."""
    return entry is not None and entry.kind is _SERVICE and process_of(entry.owner) is None


def needs_fsync(event: EntryEvent) -> bool:
    """Return whether this change of one of the node's entries must survive a power loss."""
    is_lasting = outlasts_boot(event.entry) or outlasts_boot(event.before)
    return is_lasting and event.cause.word not in _EXEMPT_CAUSES


def node_settings(node: StoredNode) -> object:
    """Return the maintenance and the checks of the node without their results, for comparison."""
    return node.maint, [(of(it.held), it.private, it.uid, it.file) for it in node.checks.values()]
