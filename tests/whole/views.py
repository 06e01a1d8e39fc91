"""All views of the two datacenters, and their comparison with the model."""

import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial

from tests.lab.waiting import DEADLINE, until
from tests.whole import readers
from tests.whole.followers import Follower, Poll, Replay
from tests.whole.model import SERVICES, TOPICS, Place
from tests.whole.operations import TAGS
from tests.whole.world import NODES, PLACES, RENDERED, places

LOOK_AGAIN = 0.3  # seconds
HEARD_MS = 2000  # the default of `suspect_after`


@dataclass
class View:
    """What a client at `place` sees of the entries with these `names` in these `sites`.

    `source` is a follower, or a function that asks. `ports`: it has only the usable instances, and
    only their ports.
    """

    title: str
    place: Place
    sites: tuple[str, ...]
    names: tuple[str, ...]
    source: Follower | Callable[[], dict]
    ports: bool = False
    tag: str | None = None
    buried: set[str] = field(default_factory=set)  # ended, and seen to end in an earlier round

    def __str__(self):
        return f"{self.title} of {' and '.join(self.sites)} at {self.place}"

    def differences(self, model):
        try:
            seen = self.source.look() if isinstance(self.source, Follower) else self.source()
        except readers.NO_ANSWER as error:
            return [f"{self}: no answer: {error!r}"]
        describe = readers.port_of if self.ports else readers.in_full
        due = {
            it.id: describe(it)
            for site in self.sites
            for it in model.shown(self.place.site, site, self.names)
            if (not self.ports or it.state == "passing") and self.tag in (None, it.label)
        }
        return [
            f"{self}: {it} is {seen.get(it, 'missing')}, and should be {due.get(it, 'gone')}"
            for it in sorted(seen.keys() | due.keys())
            if seen.get(it) != due.get(it)
        ]

    def false_changes(self, model, may_hide):
        """Return what a follower should not have seen in this round."""
        changes = self.source.take_changes() if isinstance(self.source, Follower) else []
        may_go = model.ended | (model.unusable if self.ports else set())
        false = [
            f"{self}: {name} was {kind}, with the cause {cause}"
            for kind, name, cause in changes
            if (name in self.buried if kind == "added" else not may_hide and name not in may_go)
        ]
        if self.sites == (self.place.site,):  # a gateway that is behind may show what has ended
            self.buried |= model.ended & {name for kind, name, _ in changes if kind == "removed"}
        return false


class Views:
    """Call `open` in the running world, `stop` before it ends, and `join` after that.

    A blocking query ends only with its door.
    """

    def __init__(self, world, model):
        self._world, self._model = world, model
        self._views: list[View] = []

    def open(self):
        for there in NODES:
            for place in PLACES:
                self._open_library(place, there)
            for here in NODES:
                self._open_doors(Place(here, "a"), there)
        for here in NODES:
            place = Place(here, "a")
            read = self._poll(place, partial(readers.rendered, self._world.path(place, RENDERED)))
            self._views.append(View("template", place, tuple(NODES), SERVICES, read, ports=True))

    def _add(self, place, there, title, *rest, **options):
        self._views.append(View(title, place, (there,), *rest, **options))

    def _open_library(self, place, there):
        add, disco = partial(self._add, place, there), self._world.disco[place]
        dc = None if there == place.site else there
        add("list", SERVICES, partial(readers.listed, disco, dc))
        add("presence", TOPICS, partial(readers.present, disco, dc))
        # A watch fails at its start if the first answer of the other site is late.
        until(lambda: _answers(disco, dc), f"{place} to have {there}")
        add("watch", SERVICES, Replay(disco.watch(dc=dc)))
        add("watch of presence", TOPICS, Replay(disco.watch_presence(*TOPICS, dc=dc)))

    def _open_doors(self, place, there):
        add, ask = partial(self._add, place, there), partial(self._world.beside_doors, place.site)
        add("/v1/instances", SERVICES, partial(ask, readers.http_instances, there))
        add("/v1/presence", TOPICS, partial(ask, readers.http_presence, there))
        add("/v1/health", SERVICES, partial(ask, readers.consul_health, there))
        for service in SERVICES:
            query = self._poll(place, readers.BlockingQuery(service, there), pause=0)
            add(f"blocking query for {service}", (service,), query)
        add("DNS", SERVICES, self._poll(place, partial(readers.dns_records, there)), ports=True)
        tagged = partial(ask, readers.dns_records, there, f"{TAGS[0]}.")
        add("DNS with a tag", SERVICES, tagged, ports=True, tag=TAGS[0])

    def _poll(self, place, ask, pause=0.8):
        return Poll(ask, partial(self._world.lab.enter, self._world[place].number), pause)

    def _followers(self):
        return [it.source for it in self._views if isinstance(it.source, Follower)]

    def stop(self):
        for follower in self._followers():
            follower.stop()

    def join(self):
        for follower in self._followers():
            follower.join()

    def compare(self, *, may_hide):
        """Wait until all views agree with the model at once; return what is wrong.

        `may_hide`: the round had a fault that may remove entries for a while.
        """
        end = time.monotonic() + DEADLINE
        while any(self._differences()):
            if time.monotonic() > end and (lasting := list(self._differences())):
                return [f"after {DEADLINE:g} s:", *lasting]
            time.sleep(LOOK_AGAIN)
        return [line for it in self._views for line in it.false_changes(self._model, may_hide)]

    def _differences(self):
        for view in self._views:
            yield from view.differences(self._model)
        for place in PLACES:
            yield from self._missing_links(place)

    def _missing_links(self, place):
        """The promises for the next fault hold only if the last one is over."""
        heard, gateways = set(), {}
        with contextlib.suppress(*readers.NO_ANSWER):
            members = self._world.disco[place].members()
            heard = {it.node for it in members if it.state == "alive" and it.heard_ms < HEARD_MS}
            gateways = self._world.gateways_heard(place)
        if heard != {it.node for it in places(place.site)}:
            yield f"{place} hears only the nodes {sorted(heard)}"
        if gateways != self._world.gateways_due():
            yield f"{place} hears only the gateways {gateways}"


def _answers(disco, dc):
    try:
        readers.listed(disco, dc)
        readers.present(disco, dc)
    except readers.NO_ANSWER:
        return False
    return True
