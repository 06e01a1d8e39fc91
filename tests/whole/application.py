"""An application that holds entries through the library: `python -m tests.whole.application`.

Each line of its input is a JSON array: a verb, the id of an entry, and the arguments of the call.
It prints `done` after each.
"""

import json
import sys

from discoagent import Disco
from tests.lab.waiting import DEADLINE


def serve():
    handles = {}
    with Disco(timeout=DEADLINE) as disco:
        for line in sys.stdin:
            verb, entry, arguments = json.loads(line)
            if verb in ("register", "track"):
                handles[entry] = getattr(disco, verb)(**arguments)
            else:
                getattr(handles[entry], verb)(**arguments)
            print("done", flush=True)


if __name__ == "__main__":
    serve()
