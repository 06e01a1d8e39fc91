"""An agent whose state directory is on a disk with free space, and `INODES` inodes.

The disk is mounted for this process alone, and gone with it (root).
"""

import os

from tests.agent.programs.full_disk import run_on

if __name__ == "__main__":
    inodes = os.environ["INODES"]  # the directory itself takes one; with 0, none are counted
    run_on(f'mount -t tmpfs -o size=64m,nr_inodes={inodes},mode=700 none "$0"')
