"""The operations `broadcast` and `listen`. `broadcast/` is loaded when the first is permitted."""

from collections import Counter
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from discoagent.agent.driver import Driver
from discoagent.agent.host.access import Privileges
from discoagent.agent.local_api.connections import LocalSocket
from discoagent.agent.local_api.operations import BroadcastCall, ListenCall
from discoagent.agent.local_api.replies import Caller, Replies
from discoagent.errors import AgentUnavailable, DiscoError

if TYPE_CHECKING:
    from discoagent.agent.broadcast.driver import ExchangeDriver


class Messaging:
    """Checks the policy, and passes requests on. `running` is None until one needs it."""

    def __init__(self, driver: Driver, socket: LocalSocket, privileges: Privileges) -> None:
        self.counters: Counter[str] = Counter()
        self.running: ExchangeDriver | None = None
        self._driver, self._socket, self._privileges = driver, socket, privileges
        self._is_stopped = False

    def handlers(self, replies: Replies) -> Mapping[type, Callable[[Caller, Any], None]]:
        """Return the handler of each operation."""

        def broadcast(caller: Caller, call: BroadcastCall) -> None:
            try:
                self._privileges.check_topics(caller.asker, "broadcast", (call.topic,), "topic")
                self._loaded().post(caller.asker.uid, call, lambda: replies.answer(caller, {}))
            except DiscoError:
                self.counters["refused"] += 1
                raise

        def listen(caller: Caller, call: ListenCall) -> None:
            self._privileges.check_topics(caller.asker, "listen", call.topics, "topics")
            self._loaded().listen(caller, frozenset(call.topics))

        return {BroadcastCall: broadcast, ListenCall: listen}

    def stop(self) -> None:
        """Send the last messages, before the farewell, and take no further ones."""
        if self.running is not None and not self._is_stopped:
            self.running.stop()
        self._is_stopped = True

    def _loaded(self) -> "ExchangeDriver":
        if self._is_stopped:
            raise AgentUnavailable("the agent is stopping: try again in a moment")
        if self.running is None:
            from discoagent.agent.broadcast.driver import ExchangeDriver

            self.running = ExchangeDriver(self._driver, self._socket, self.counters)
        return self.running
