"""Run the test of the whole with any seed: `python -m tests.whole SEED --rounds N`, as root."""

import argparse
import sys
from functools import partial

from tests.lab import netlab
from tests.whole.rounds import Driver

parser = argparse.ArgumentParser(prog="python -m tests.whole", description=__doc__)
parser.add_argument("seed", type=int)
parser.add_argument("--rounds", type=int, default=20)
arguments = parser.parse_args()
if lacking := netlab.missing():
    sys.exit(f"missing: {', '.join(lacking)}")
Driver(arguments.seed, partial(print, flush=True)).run(arguments.rounds)
print(f"seed {arguments.seed} passed {arguments.rounds} rounds")
