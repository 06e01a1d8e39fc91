"""Prints the kind and key of each event of the topic `room`, with the library of any release."""

import sys

from discoagent import Disco

if __name__ == "__main__":
    for event in Disco(sys.argv[1], timeout=30.0).watch_presence("room"):
        print(event.kind, event.key, flush=True)
