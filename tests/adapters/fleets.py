"""Generated fleets, callers and sicknesses, in simulated time."""

import heapq
import itertools
import math
from random import Random
from types import SimpleNamespace
from typing import NamedTuple

from discoagent.adapters.balancer import Balancer, Outcome
from discoagent.client.answers import Choices

AT_ONCE = 0.002
STATUSES = {"302": 302, "404": 404, "503": 503, "often 429": 429, "often 503": 503}
DELAYS = ("hangs", "often hangs", "stalls", "slow", "overload")
SICKNESSES = (*STATUSES, *DELAYS, "refuses", "dropped")
CALLERS = (1, 4, 12)
WEIGHTS = ((1, 1), (1, 1, 1), (1,) * 4, (1,) * 5, (1,) * 10, (9, 1), (19, 19, 2), (4, 2, 1, 1))
ONSET, AFTERWARDS = 6, 13  # the seconds before and after a sickness


def instance(port, weight=1, state="passing", ref="a.1.1"):
    place = {"id": f"i{port}", "node": "a", "address": "10.0.0.1", "node_address": None}
    weights = {"passing": weight, "warning": weight}
    return SimpleNamespace(port=port, state=state, ref=ref, weights=weights, **place)


class World(NamedTuple):
    sickness: str
    callers: int = 1
    seed: int = 0
    weights: tuple[int, ...] = (1, 1)
    sick: tuple[int, ...] = (0,)
    lasts: float = 10
    rate: int | None = 40  # calls a second of all callers; None: each makes one call at a time
    seconds: float = 0.3  # that a healthy call takes
    is_steady: bool = True  # otherwise the times are exponential
    has_near: bool = False  # the first sick instance answers at once while it is healthy
    load: float = 0  # the part of the capacity that is used; 0: it has no limit
    missing: float = 0  # the part of the requests whose right answer is 404
    timeout: float = 3
    cancels: bool = False  # as `asyncio.timeout` does


class Result(NamedTuple):
    began: float
    port: int
    seconds: float
    is_good: bool


def generate(seed, sickness, callers):
    random = Random(f"{seed} {sickness} {callers}")
    pick = random.choice
    weights, is_overload = pick(WEIGHTS), sickness == "overload"
    size = len(weights)
    rate = 200 if is_overload else pick((None, 10, 40, 200))
    return World(
        sickness,
        callers,
        seed,
        weights,
        sick=tuple(random.sample(range(size), pick((1, 1, random.randint(1, size), size)))),
        lasts=pick((4, 10, 25)),
        rate=rate,
        seconds=pick((0.05, 0.3, 0.5)),
        is_steady=pick((True, False)),
        has_near=pick((True, False, False)),
        load=pick((0.7, 0.97) if is_overload else (0, 0.7)) if rate == 200 else 0,
        missing=pick((0, 0, 0.3)),
        timeout=pick((1, 3, 30)),
        cancels=pick((True, False, False)),
    )


class Server:
    """It has workers by its weight, and answers 503 if a call would wait for over a second."""

    def __init__(self, world, port):
        self.world, self.falls_sick, self.free_at = world, port in world.sick, []
        self.seconds = AT_ONCE if world.has_near and port == world.sick[0] else world.seconds
        if world.load:
            busy = world.rate * world.seconds * world.weights[port] / sum(world.weights)
            self.free_at = [0.0] * math.ceil(busy / world.load)

    def answer(self, now, work, luck, right_status):
        """Return the status, which is 0 without a connection, and how long it takes."""
        sickness = self.world.sickness
        is_spared = sickness.startswith("often") and luck > 0.7
        if self.falls_sick and 0 <= now - ONSET < self.world.lasts and not is_spared:
            if sickness in STATUSES:
                return STATUSES[sickness], AT_ONCE
            if sickness in ("refuses", "dropped"):
                return 0, AT_ONCE if sickness == "refuses" else math.inf
            if sickness.endswith("hangs"):
                return right_status, math.inf
            if sickness == "stalls":  # until the sickness ends
                return right_status, ONSET + self.world.lasts - now + work * self.seconds
            work *= 8 if sickness == "slow" else 2
        seconds = work * self.seconds
        if self.free_at:
            if (wait := max(0, self.free_at[0] - now)) > 1:
                return 503, AT_ONCE
            seconds += wait
            heapq.heapreplace(self.free_at, now + seconds)
        return right_status, seconds


def simulate(world, *, balance):
    """Return the result of each call. The requests and first draws do not depend on `balance`."""
    requests, further = Random(world.seed), iter(Random(f"further {world.seed}").random, None)
    choices = Choices([instance(*it) for it in enumerate(world.weights)])
    servers = [Server(world, port) for port in range(len(world.weights))]
    balancers = [Balancer() for _ in range(world.callers)]
    starts, ends, results = [(0.0, it) for it in range(world.callers)], [], []
    while starts[0][0] < ONSET + world.lasts + AFTERWARDS:
        now, caller = starts[0]
        while ends and ends[0][0] <= now:
            at, _, balancer, call, outcome, status = heapq.heappop(ends)
            balancer.end(call, outcome, at, status)
        draw = itertools.chain([requests.random()], further).__next__
        call = balancers[caller].begin(choices, now, draw) if balance else None
        port = (call.instance if call else choices.best.draw(draw())).port
        work = requests.uniform(0.9, 1.1) if world.is_steady else requests.expovariate(1)
        right = 404 if requests.random() < world.missing else 200
        answer = servers[port].answer(now, work, requests.random(), right)
        outcome, status, seconds = _as_seen(world, *answer)
        results.append(Result(now, port, seconds, status == right))
        if call:
            end = (now + seconds, len(results), balancers[caller], call, outcome, status)
            heapq.heappush(ends, end)
        pause = requests.expovariate(world.rate / world.callers) if world.rate else seconds + 0.03
        heapq.heapreplace(starts, (now + pause, caller))
    return results


def _as_seen(world, status, seconds):
    failure = Outcome.FAILED if status else Outcome.UNREACHABLE
    if seconds > world.timeout:
        return Outcome.CANCELLED if world.cancels else failure, 0, world.timeout
    return Outcome.SUCCEEDED if 0 < status < 500 else failure, status, seconds
