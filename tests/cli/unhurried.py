"""An agent whose `doctor` does not report the delays of a busy machine."""

from discoagent.agent import next_start
from discoagent.agent.command import main
from discoagent.agent.operator import diagnosis, doctor
from discoagent.core import local_health
from discoagent.mesh import dialling
from discoagent.system.stall_guard import StallGuard
from tests.store.writer import wait_for_slow_disks
from tests.waiting import DEADLINE

if __name__ == "__main__":
    wait_for_slow_disks()
    local_health.OVERLOAD_DELAY = diagnosis.ROUND_TRIP_MAX = DEADLINE
    dialling.GREETING_TIMEOUT = doctor.ANSWER_SECONDS = DEADLINE
    doctor._state_guard, next_start._guard = StallGuard(DEADLINE), StallGuard(DEADLINE)
    main()
