"""Runs the module HUNG_MODULE. While the file HUNG_FLAG exists, the disk of the installation hangs.

So does `systemctl`, from the start.
"""

import os
import runpy
import threading
import time

from discoagent.system import late_reads, systemd

find = late_reads._find


def hanging(*arguments):
    while os.path.exists(os.environ["HUNG_FLAG"]):
        time.sleep(0.02)
    return find(*arguments)


if __name__ == "__main__":
    late_reads._find = hanging
    systemd.HOST_STATE_SECONDS = 0.1
    systemd._host_state = threading.Event().wait
    runpy.run_module(os.environ["HUNG_MODULE"], run_name="__main__", alter_sys=True)
