"""The file of `sd prometheus --file`. After a change, only that instance is encoded again."""

from collections.abc import Iterable, Mapping

from discoagent.cli.output import dump
from discoagent.client import prometheus
from discoagent.client.choice import WatchedInstances
from discoagent.model.instance import NO_META, Instance, Member

_Texts = dict[tuple[str, str], bytes]  # of the instances of a service, by id and node


class WatchedTargets(WatchedInstances):
    """Watched instances, with the indented JSON of their targets, which is slow to make."""

    def __init__(self) -> None:
        super().__init__()
        self._labels: dict[str, Mapping[str, str]] = {}  # of the nodes
        self._texts: dict[str, _Texts] = {}  # by service
        self._outdated: set[str] = set()  # services

    def text(self, members: Iterable[Member]) -> bytes:
        """Return the indented JSON of `prometheus.targets`, with a final line feed."""
        labels = {it.node: it.labels for it in members if it.labels}
        if labels != self._labels:
            self._labels, self._texts, self._outdated = labels, {}, set(self.services)
        while self._outdated:
            service = self._outdated.pop()
            known = self._texts.pop(service, {})
            if found := [it for it in self.of(service) if it.port is not None]:
                self._texts[service] = {
                    (it.id, it.node): known.get((it.id, it.node)) or self._encode(it)
                    for it in found
                }
        texts = [text for name in sorted(self._texts) for text in self._texts[name].values()]
        return b"".join((b"[\n", b",\n".join(texts), b"\n]\n")) if texts else b"[]\n"

    def _encode(self, instance: Instance) -> bytes:
        target = prometheus.target(instance, self._labels.get(instance.node, NO_META))
        return dump([target], indent=2)[2:-2].encode()

    def _put(self, it: Instance) -> None:
        self._remove(it)
        super()._put(it)

    def _remove(self, it: Instance) -> None:
        super()._remove(it)
        self._texts.get(it.service, {}).pop((it.id, it.node), None)
        self._outdated.add(it.service)
