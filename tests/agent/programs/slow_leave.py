"""An agent whose time to settle comes between its leave and its end."""

import asyncio
import time

from discoagent.agent.command import main
from discoagent.agent.incarnation import Incarnation
from discoagent.core.messages import Parting
from discoagent.core.timing import TICK


def _leave(self: Incarnation) -> None:
    self.recovery._settling._settle_after(TICK)
    time.sleep(TICK)
    asyncio.get_running_loop().call_soon(self.stop, Parting.LEAVE)  # just before the timer


if __name__ == "__main__":
    Incarnation.leave = _leave  # type: ignore[method-assign]
    main()
