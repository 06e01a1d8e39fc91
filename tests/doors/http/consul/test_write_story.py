"""Three users write at once, by Consul's routes and ours, while door and agent stall or restart."""

import json
import random
import signal
import time
from contextlib import ExitStack
from http.client import HTTPException
from itertools import count

import pytest

from discoagent.client import Disco
from tests.agent.harness import scratch_directory, start_agent
from tests.agent.users import OWNER, STRANGER
from tests.doors.door import HttpDoor
from tests.doors.http.consul import writers
from tests.doors.http.consul.writers import AddCheck, Delete, Deregister, Put, Register
from tests.doors.other_users import sent
from tests.soak import in_soak
from tests.waiting import DEADLINE, wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.root]

USERS = (OWNER, OWNER, OWNER, OWNER, STRANGER, writers.ROOT)
TIMEOUT = 0.25  # of the door's requests to the agent
FAULTS = ("stalled agent", "stalled door", "stopped agent", "killed agent", "killed door")
CALM_ROUNDS = 12  # before each fault
WRITES_AT_ONCE = 5


class Host(ExitStack):
    def __init__(self):
        super().__init__()
        self._directory = self.enter_context(scratch_directory())

    def start_agent(self):
        self.agent = self.enter_context(
            start_agent(self._directory, settings={"socket_mode": "0666"})
        )

    def start_door(self):
        variables = {"TIMEOUT_SECONDS": str(TIMEOUT)}
        door = HttpDoor(self.agent.socket, module="tests.doors.unprivileged", variables=variables)
        self.door = self.enter_context(door)

    def suffer(self, fault):
        program = self.agent if fault.endswith("agent") else self.door
        if fault.startswith("stalled"):
            program.signal(signal.SIGSTOP)
            time.sleep(2.5 * TIMEOUT)
            program.signal(signal.SIGCONT)
            return
        program.signal(signal.SIGTERM if fault.startswith("stopped") else signal.SIGKILL)
        program.code()
        (self.start_agent if program is self.agent else self.start_door)()

    def write(self, writes, meanwhile):
        """Send all writes, and return each with its status; None if its outcome is unknown."""
        with ExitStack() as stack:
            connections = [
                stack.enter_context(sent(it.user, self.door.port, *it.request())) for it in writes
            ]
            meanwhile()
            return list(zip(writes, map(status_of, connections), strict=True))

    def catalog(self):
        """Return the agent's catalog, once the door lists the same."""

        def agreed():
            listed = disco.list(all=True)
            answer = self.door.ask("/v1/instances?all")
            same = answer.json == json.loads(json.dumps([it.to_json() for it in listed]))
            return same and "X-Disco-Stale-Ms" not in answer.headers and [listed]

        with Disco(self.agent.socket, timeout=DEADLINE) as disco:
            return writers.catalog_of(*wait_until(agreed))


def status_of(connection):
    try:
        with connection.getresponse() as response:
            return None if response.status in {503, 504} else response.status
    except OSError, HTTPException:
        return None


def random_write(rng, port):
    user, service, service_id = rng.choice(USERS), rng.choice("ab"), rng.choice("xxy")
    check = rng.choice(["beat", "beat", "pulse"])
    return rng.choice(
        [
            *[Register(user, service, service_id, port, it) for it in (check, check, None)],
            Deregister(user, service_id),
            AddCheck(user, service_id, check),
            Put(user, service, service_id, port),
            Delete(user, service, service_id),
        ]
    )


@pytest.mark.timeout(3 * DEADLINE)
@pytest.mark.parametrize("seed", [0, *map(in_soak, range(1, 30))])
def test_the_catalog_equals_some_order_of_the_acknowledged_writes(seed):
    """The model refuses each write to another user's instance, so no order explains one."""
    rng, ports = random.Random(seed), count(1)
    with Host() as host:
        host.start_agent()
        host.start_door()
        catalog = host.catalog()
        for fault in rng.sample(FAULTS, len(FAULTS)):
            for step in [*[None] * CALM_ROUNDS, fault]:
                writes = [random_write(rng, next(ports)) for _ in range(WRITES_AT_ONCE)]
                delay = rng.uniform(0, 0.01)

                def meanwhile(step=step, delay=delay):
                    if step is not None:
                        time.sleep(delay)
                        host.suffer(step)

                answered = host.write(writes, meanwhile)
                before, catalog = catalog, host.catalog()
                possible = writers.possible_catalogs(before, answered)
                assert catalog in possible, f"{step}: {before}, then {answered}"
