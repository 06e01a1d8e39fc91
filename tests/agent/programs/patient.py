"""An agent that does not take a busy machine for a hung disk, lookup or WAN, or an overload."""

from discoagent.agent.broadcast import pause_file
from discoagent.agent.command import main
from discoagent.agent.events import event_stream
from discoagent.agent.keys import storage
from discoagent.agent.remote import views
from discoagent.agent.stored import fsyncs, persistence
from discoagent.core import local_health
from discoagent.datacenters import gateway, view
from discoagent.system import accounts
from tests.store.writer import wait_for_slow_disks
from tests.waiting import DEADLINE

if __name__ == "__main__":
    wait_for_slow_disks()
    persistence.PATIENCE = fsyncs.PATIENCE = event_stream.STORE_SECONDS = DEADLINE
    storage.STALL_SECONDS = pause_file.STALL_SECONDS = DEADLINE
    accounts.WAIT_SECONDS = accounts.STALE_AFTER = accounts.SLOW_SECONDS = DEADLINE
    local_health.OVERLOAD_DELAY = DEADLINE
    views.FIRST_WAIT = view.FIRST_WAIT = gateway.FIRST_WAIT = DEADLINE
    main()
