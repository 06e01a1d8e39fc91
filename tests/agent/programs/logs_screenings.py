"""An agent that logs each port that it admits, and each that it screens by a connection."""

import logging

from discoagent.agent.command import main
from discoagent.mesh import screening

if __name__ == "__main__":
    connect, admit = screening.connect_plain, screening.Screen.admit
    log = logging.getLogger("discoagent")

    def logging_connect(port, until):
        log.info("screening %s", port)
        return connect(port, until)

    def logging_admit(screen, port, round_trip):
        admit(screen, port, round_trip)
        log.info("admitted %s", port)

    screening.connect_plain, screening.Screen.admit = logging_connect, logging_admit
    main()
