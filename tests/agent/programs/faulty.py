"""An agent that logs a traceback at SIGUSR1, and ends with code 7 and no word at SIGUSR2."""

import logging
import os
import signal

from discoagent.agent.command import main
from discoagent.errors import DiscoError


def _log_a_traceback(*_):
    try:
        raise KeyError("on purpose")  # noqa: TRY301
    except KeyError:
        logging.getLogger("discoagent").exception("internal error")


if __name__ == "__main__":
    signal.signal(signal.SIGUSR1, _log_a_traceback)
    signal.signal(signal.SIGUSR2, lambda *_: os._exit(DiscoError.code))
    main()
