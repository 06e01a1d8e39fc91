"""An agent whose time to settle comes between its leave and its end."""

import asyncio
import time

from discoagent.agent.command import main
from discoagent.agent.incarnation import Incarnation
from discoagent.core.messages import Parting
from discoagent.core.timing import TICK

stop = Incarnation.stop


def _stop_late(self: Incarnation, parting: Parting) -> None:
    self.recovery._settling._settle_after(TICK)
    time.sleep(TICK)
    asyncio.get_running_loop().call_soon(stop, self, parting)  # just before the timer


if __name__ == "__main__":
    Incarnation.stop = _stop_late  # type: ignore[method-assign]
    main()
