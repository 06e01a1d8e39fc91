"""Standard streams that were closed when the program started."""

import os
import sys

_NAMES = ("stdin", "stdout", "stderr")


def reopen_closed_streams() -> None:
    """Open the null device for each closed standard stream.

    Otherwise the next file that is opened would take its place, and receive what is written to it.
    """
    for number, name in enumerate(_NAMES):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # the lowest number that is free: this one
            mode = "w" if number else "r"
            setattr(sys, name, open(number, mode, encoding="utf-8", closefd=False))  # noqa: SIM115
