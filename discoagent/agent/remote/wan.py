"""The WAN of a gateway: its sockets, as the table `[gateway]` and its key files describe them."""

from collections.abc import Callable

from discoagent import endpoints
from discoagent.agent.keys.files import Keys, read_wan_keys
from discoagent.config.datacenters import GatewaySettings
from discoagent.mesh.listeners import listen_alone
from discoagent.mesh.screening import Screen
from discoagent.mesh.wan import Remote, WanSockets
from discoagent.system.late_reads import guarded


class Wan(WanSockets):
    """The sockets of a gateway. It listens with the first key of its file, and offers all."""

    def __init__(
        self,
        settings: GatewaySettings,
        *,
        on_ask: Callable[[bytes, bytes], None],
        on_tell: Callable[[str, str, bytes], None],
        on_link: Callable[[str, str], None],
        screen: Screen,
    ) -> None:
        """Read the key files, listen and connect. Needs the running loop. Raises DiscoError."""
        files = _read(settings)
        key = files[settings.key_file][0]
        super().__init__(
            _listen(settings), key, on_ask=on_ask, on_tell=on_tell, on_link=on_link, screen=screen
        )
        self.use(key, _remotes(settings, files))

    def reconfigure(self, settings: GatewaySettings) -> None:
        """Read the key files again, and add and remove links; `listen` stays.

        Raises DiscoError, and then changes nothing.
        """
        files = _read(settings)
        self.use(files[settings.key_file][0], _remotes(settings, files))


def check_listen(settings: GatewaySettings) -> None:
    """Raise DiscoError if a new gateway could not listen."""
    if (listen := _listen(settings)) is not None:
        listen_alone(listen, "gateway.listen").close()


def _read(settings: GatewaySettings) -> dict[str, Keys]:
    return guarded("gateway: a key file", lambda: read_wan_keys(settings))


def _listen(settings: GatewaySettings) -> endpoints.Endpoint | None:
    if settings.listen is None:
        return None
    return endpoints.parse(settings.listen, any_port=True, port_max=65_535)


def _remotes(settings: GatewaySettings, files: dict[str, Keys]) -> dict[Remote, Keys]:
    return {
        (remote.name, address): files[remote.key_file or settings.key_file]
        for remote in settings.remote
        for address in remote.addresses
    }
