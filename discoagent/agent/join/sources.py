"""The sources of seeds of one incarnation, started and stopped as `join` changes."""

from collections.abc import Callable, Iterable, Sequence

from discoagent.agent.findings import Finding
from discoagent.agent.join.beacon import Beacon
from discoagent.agent.join.listing import Listing
from discoagent.agent.join.source import Source, Surroundings
from discoagent.config.join import BeaconEntry, SourceEntry
from discoagent.core.effects import Greeted
from discoagent.model.results import SeedSource


class Sources:
    """Runs the sources. `found` is called with all their seeds whenever these change."""

    def __init__(self, agent: Surroundings, found: Callable[[Iterable[str]], None]) -> None:
        self._agent = agent
        self._found = found
        self._running: dict[SourceEntry, Source] = {}
        agent.driver.on(Greeted, self._greeted)

    def use(self, entries: Sequence[SourceEntry]) -> None:
        """Run these sources from now on. One that already runs keeps what it has found."""
        former = self._running
        for entry in former.keys() - entries:
            former.pop(entry).close()
        for source in former.values():
            source.reloaded()
        self._running = {entry: former.get(entry) or self._start(entry) for entry in entries}
        self._pass_on_seeds()

    def reports(self) -> list[SeedSource]:
        """Return what each source has found."""
        return [source.report() for source in self._running.values()]

    def is_starting(self) -> bool:
        """Return whether the first run of a command has not ended yet."""
        return any(isinstance(it, Listing) and not it.has_run for it in self._running.values())

    def examine(self) -> list[Finding]:
        """Return a finding for each source."""
        return [source.examine() for source in self._running.values()]

    def close(self) -> None:
        """Stop all sources."""
        for source in self._running.values():
            source.close()
        self._running = {}

    def _start(self, entry: SourceEntry) -> Source:
        if isinstance(entry, BeaconEntry):
            return Beacon(entry, self._agent)
        return Listing(entry, self._agent, self._pass_on_seeds)

    def _pass_on_seeds(self) -> None:
        self._found(seed for source in self._running.values() for seed in source.seeds)

    def _greeted(self, effect: Greeted) -> None:
        for source in self._running.values():
            source.greeted(effect)
