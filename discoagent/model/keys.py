"""The events of `watch_keys`."""

from typing import Literal, NamedTuple

from discoagent.model.instance import Json


class KeyEvent(NamedTuple):
    """A key of a topic has come online or gone offline. `synced` has only its `kind`.

    `meta` is the key's first meta for `online`, and its last one for `offline`. `cause` tells why
    that meta was added or removed.
    """

    kind: Literal["online", "offline", "synced"]
    topic: str | None = None
    key: str | None = None
    meta: Json | None = None
    cause: str | None = None

    def to_json(self) -> Json:
        """Return the fields as a JSON object."""
        return self._asdict()
