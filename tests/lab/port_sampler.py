"""Prints each change in the state of local instances, or in whether their ports accept.

    python port_sampler.py SERVICE:PORT...

Each line is `SERVICE:PORT STATE open` or `SERVICE:PORT STATE closed`. The state may be `absent`.
"""

import socket
import sys
import time

from discoagent import Disco


def state_of(disco, service, port):
    states = [it.state for it in disco.list(service, all=True) if it.port == port]
    return states[0] if states else "absent"


def accepts(port):
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def main(targets):
    printed = {}
    with Disco() as disco:
        while True:
            for target in targets:
                service, port = target.split(":")
                state = state_of(disco, service, int(port))
                sample = f"{state} {'open' if accepts(int(port)) else 'closed'}"
                # Only a state that held before and after the connection belongs to its result.
                if state == state_of(disco, service, int(port)) and sample != printed.get(target):
                    printed[target] = sample
                    print(target, sample, flush=True)
            time.sleep(0.05)


main(sys.argv[1:])
