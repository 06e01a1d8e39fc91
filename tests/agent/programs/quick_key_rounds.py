"""A patient agent that sends its key ring often, and logs each of these rounds."""

import logging
import runpy

from discoagent.agent import incarnation
from discoagent.agent.keys.rotation import ClusterKeys

if __name__ == "__main__":
    send = ClusterKeys.send

    def logging_send(keys):
        send(keys)
        logging.getLogger("discoagent").info("key round")

    ClusterKeys.send = logging_send
    incarnation.SEND_AGAIN = 0.1
    runpy.run_module("tests.agent.programs.patient", run_name="__main__")
