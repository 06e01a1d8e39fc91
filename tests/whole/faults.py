"""Faults. Each begins, lets operations happen, and ends. The passing of time is their subject.

The manual promises that a *short* one removes nothing, if it is over within `restart_grace`. A long
one lasts until the removal that the manual promises for it.
"""

import signal
import time

from discoagent import DatacenterUnreachable
from tests.lab.waiting import until
from tests.whole.model import Place
from tests.whole.world import DOORS, NODES, OTHER, PLACES, gateways, places

LONG_SHARE = 0.25


class Faults:
    def __init__(self, world, operations, luck, note):
        self._world, self._operations, self._luck, self._note = world, operations, luck, note

    def make(self):
        """Let a random fault come and go; return whether it was a short one."""
        restarts = [self._restart_agent, self._restart_site]
        short = [*restarts * 3, self._restart_door, self._pause, self._cut_link, self._cut_wan]
        long = [self._stop_until_down, self._pause_until_down, self._cut_wan_until_hidden]
        long += [self._isolate_until_down] * 2
        is_short = self._luck.random() >= LONG_SHARE
        fault = self._luck.choice(short if is_short else long)
        self._note(f"FAULT {fault.__name__.strip('_').replace('_', ' ')}")
        fault()
        self._note("the fault is over")
        return is_short

    def _meanwhile(self, least=0.0, most=0.0):
        """Make some operations, and let a random number of seconds pass."""
        end = time.monotonic() + self._luck.uniform(least, most)
        self._operations.make(self._luck.randint(0, 3))
        time.sleep(max(0.0, end - time.monotonic()))

    def _stop(self, *stopping):
        for place in stopping:
            self._world.away.add(place)
            if self._luck.random() < 0.5:
                self._note(f"kill the agent of {place}")
                self._world[place].kill_agent()
            else:
                self._note(f"stop the agent of {place}")
                assert self._world[place].stop_agent() == 0

    def _start(self, *starting):
        self._note(f"start the agent of {_named(starting)}")
        self._world.start_agents(*starting)

    def _freeze(self, place):
        self._note(f"pause the agent of {place}")
        self._world.away.add(place)
        self._world[place].freeze()

    def _thaw(self, place):
        self._world[place].thaw()
        self._world.away.remove(place)

    def _cut(self, some, others):
        self._note(f"cut {_named(some)} from {_named(others)}")
        self._world.cut(some, others)

    # -- short -------------------------------------------------------------------------------------

    def _restart_agent(self):
        place = self._luck.choice(PLACES)
        self._stop(place)
        self._meanwhile(0, 3)
        self._start(place)

    def _restart_site(self):
        """All agents at once, as in a parallel upgrade. Mostly the gateways are back first."""
        site = self._luck.choice(list(NODES))
        first, last = gateways(site), [Place(site, "a")]
        if self._luck.random() < 0.25:
            first, last = last, first
        self._stop(*places(site))
        self._start(*first)
        self._meanwhile(1, 4)
        self._start(*last)

    def _restart_door(self):
        site, door = self._luck.choice(list(NODES)), self._luck.choice(list(DOORS))
        number = self._luck.choice([signal.SIGTERM, signal.SIGKILL])
        self._note(f"{number.name} for the {door} door of {site}")
        self._world.end(Place(site, "a"), door, number)
        self._world.start_door(site, door)
        self._world.wait_for_door(site, door)

    def _pause(self):
        place = self._luck.choice(PLACES)
        self._freeze(place)
        self._meanwhile(1, 7)
        self._thaw(place)

    def _cut_link(self):
        """The third node of the site reaches both."""
        one, other = self._luck.sample(places("west"), 2)
        self._cut([one], [other])
        self._meanwhile(2, 7)
        self._world.cut()

    def _cut_wan(self):
        self._cut(*map(gateways, NODES))
        self._meanwhile(1, 6)
        self._world.cut()

    # -- long --------------------------------------------------------------------------------------

    def _stop_until_down(self):
        place = self._luck.choice(PLACES)
        self._stop(place)
        self._wait_until_down(place)
        self._start(place)

    def _pause_until_down(self):
        place = self._luck.choice(PLACES)
        self._freeze(place)
        self._wait_until_down(place)
        self._thaw(place)

    def _isolate_until_down(self):
        place = self._luck.choice(PLACES)
        self._cut([place], [it for it in PLACES if it != place])
        self._wait_until_down(place)
        self._world.cut()

    def _wait_until_down(self, place):
        def is_hidden():
            peers = (self._world.disco[it] for it in places(place.site) if it != place)
            return all(
                (place.node, "down") in [(it.node, it.state) for it in disco.members()]
                and not disco.list(node=place.node, all=True)
                for disco in peers
            )

        self._meanwhile()
        until(is_hidden, f"{place} to be down")
        self._meanwhile()

    def _cut_wan_until_hidden(self):
        def is_hidden(place):
            try:
                self._world.disco[place].list(dc=OTHER[place.site])
            except DatacenterUnreachable:
                return True
            return False

        self._cut(*map(gateways, NODES))
        self._meanwhile()
        until(lambda: all(map(is_hidden, PLACES)), "the sites to hide each other")
        self._meanwhile()
        self._world.cut()


def _named(some):
    return ", ".join(map(str, some))
