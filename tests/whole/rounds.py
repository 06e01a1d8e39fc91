"""The driver: rounds of random operations and one fault, each followed by a comparison."""

import contextlib
import random
import time

from tests.lab.waiting import SLACK
from tests.whole.faults import Faults
from tests.whole.model import Model
from tests.whole.operations import Operations
from tests.whole.views import Views
from tests.whole.world import RESTART_GRACE, World

OPERATIONS = 10  # before the fault of each round


class Driver:
    """A seed decides the steps, but not their timing. `show` is called with each step."""

    def __init__(self, seed, show=lambda _: None):
        self._seed, self._show = seed, show
        self._round = 0
        self._steps = []
        self._began = time.monotonic()
        self._world, self._model = World(), Model()
        luck = random.Random(seed)
        self._operations = Operations(self._world, self._model, luck, self._note)
        self._faults = Faults(self._world, self._operations, luck, self._note)
        self._views = Views(self._world, self._model)

    def run(self, rounds):
        """Return the steps. A failure prints them, and names the command that repeats them."""
        try:
            self._run(rounds)
        except BaseException as error:  # also the timeout of pytest
            again = f"python -m tests.whole {self._seed} --rounds {self._round}"
            where = f"seed {self._seed} failed in round {self._round}: {again}"
            print(*self._world.said(), "the steps so far:", *self._steps, sep="\n")
            error.add_note(where)
            raise
        return self._steps

    def _run(self, rounds):
        with contextlib.ExitStack() as stack:
            stack.callback(self._views.join)
            stack.enter_context(self._world)
            stack.callback(self._views.stop)
            self._views.open()
            self._operations.populate()
            self._compare(may_hide=False)
            while self._round < rounds:
                self._round += 1
                self._play()

    def _play(self):
        self._note(f"ROUND {self._round}")
        self._model.begin_round()
        self._operations.make(OPERATIONS)
        began = time.monotonic()
        is_short = self._faults.make()
        # The agents also need a moment to find each other again.
        if is_short and time.monotonic() - began > RESTART_GRACE - SLACK:
            self._note("the fault took so long that it may have removed entries")
            is_short = False
        self._operations.mark()
        self._compare(may_hide=not is_short)

    def _compare(self, *, may_hide):
        wrong = self._views.compare(may_hide=may_hide)
        if wrong:
            raise AssertionError("\n".join(["the views differ from the model:", *wrong]))
        self._note(f"all views agree on {len(self._model.entries)} entries")

    def _note(self, step):
        self._steps.append(f"{time.monotonic() - self._began:6.1f} {step}")
        self._show(self._steps[-1])
