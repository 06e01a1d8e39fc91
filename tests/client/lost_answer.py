"""An agent that has stored a change, and is killed before its answer reaches the client."""

import threading

from discoagent.client.session import Reply, Session
from tests.waiting import DEADLINE


class LostAnswer:
    """Drops the next answer to a `track` of this process."""

    def __init__(self, monkeypatch):
        self._dropped = threading.Event()
        receive = Session.receive

        def drop_once(session, frame):
            reply = receive(session, frame)
            fits = isinstance(reply, Reply) and reply.call.operation == "track"
            if fits and not self._dropped.is_set():
                self._dropped.set()
                return None
            return reply

        monkeypatch.setattr(Session, "receive", drop_once)

    def kill(self, agent):
        """Wait until the answer is dropped and the change is stored, then kill the agent."""
        assert self._dropped.wait(DEADLINE)
        with agent.raw() as raw:
            assert raw.ask("topics")["topics"]
            # This answer waits for the disk, and so for earlier changes.
            raw.ask("register", service="stored", lifetime=["static"])
        agent.kill()
