"""A client that lists a service for each line of its input, and prints how many it has read."""

import sys

from discoagent.client import Disco

READS = {
    "addresses": lambda disco: [(it.address, it.port) for it in disco.list("web")],
    "filter": lambda disco: disco.list("web", filter='meta.zone == "b"'),
    "to_json": lambda disco: [it.to_json() for it in disco.list("web")],
}

if __name__ == "__main__":
    with Disco(sys.argv[1]) as client:
        for line in sys.stdin:
            print(len(READS[line.strip()](client)), flush=True)
