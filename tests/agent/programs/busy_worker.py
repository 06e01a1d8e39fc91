"""An agent with a worker thread that never returns, and a C exit handler that is fatal.

OpenSSL's handler is fatal too, but only if a worker happens to be loading certificates.
"""

import asyncio
import ctypes
import threading

from discoagent.agent.command import main
from discoagent.agent.supervisor import Supervisor


async def run(self, real=Supervisor.run):
    asyncio.get_running_loop().run_in_executor(None, threading.Event().wait)
    return await real(self)


if __name__ == "__main__":
    libc = ctypes.CDLL(None)
    libc["__cxa_atexit"](libc.abort, None, None)
    Supervisor.run = run
    main()
