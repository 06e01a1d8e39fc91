"""Runs many cases in step, each with its own client and relay, so that they share an agent."""

from collections import defaultdict
from contextlib import ExitStack
from functools import partial

from discoagent import Disco, DiscoError
from tests.agent.harness import Cluster
from tests.client.cuts.callers import ABORTS, CALLERS, late_readers
from tests.client.cuts.oracle import Oracle, fields_of
from tests.client.cuts.relay import StallingRelay
from tests.waiting import DEADLINE, wait_until


class Trial:
    """One case, as its application sees it."""

    def __init__(self, case, name, agent_path, stack):
        self.case, self.options = case, case.change.options
        self.name, self.id = name, f"{name}/a"
        self.relay = StallingRelay(agent_path, name)
        self.caller = CALLERS[case.client](self.relay.path, stack, require=case.change.require)
        self.disco = self.caller.disco
        self.handle = None  # from before the call
        self.handles = {}  # the newest of each id or key, also if it is closed
        self.error = None  # of the last attempt
        self.oracle = Oracle(self)
        self._call = self._closing = None
        self.relay.open()
        stack.callback(self._clean_up)

    def prepare(self):
        change = self.case.change
        if change.given:
            self.handle = self.handles["a"] = self.caller.run(partial(change.given, self))
        else:
            self.caller.run(lambda: self.disco.register_many([]))  # only greets the agent

    def cut(self):
        """Make the call, stall it, and end the caller's wait."""
        case, caller = self.case, self.caller
        caller.is_keeper_late, caller.is_impatient = True, case.ending != "waits"
        self.relay.stall_at(case.index, case.message)
        self._call = caller.start(partial(case.change.call, self))
        assert self.relay.stalled.wait(DEADLINE), (self.relay.received, self._call)
        assert self.relay.received == case.operations[: case.index + 1]
        if case.ending.startswith(("cancel", "interrupt")):
            caller.abort(self._call)
        if case.ending.endswith("timeout"):
            caller.time_out()
        if case.ending != "waits":
            self._finish_call()

    def end_stall(self):
        if self.case.fault == "late":
            self.relay.release()
        else:
            self.relay.close()
        if self.case.ending == "waits":
            self._finish_call()
        if self._closing:
            self._closing.result(DEADLINE)

    def _finish_call(self):
        self._take_result(self._call)
        self.oracle.check_call()
        self.caller.is_keeper_late = False
        if self.case.story == "closed":
            self._closing = self.caller.start_closing()

    def _take_result(self, call):
        try:
            result, self.error = call.result(DEADLINE), None
        except (DiscoError, *ABORTS) as error:
            self.error = error
            return
        if self.case.change.makes_handles:
            for key, made in zip("ab", result if type(result) is list else [result], strict=False):
                if isinstance(made, DiscoError):
                    self.error = made
                else:
                    self.handles[key] = made

    def recover(self):
        if self.case.fault != "late":
            self.relay.open()
        if self.case.story == "retried" and self.error:
            self._take_result(self.caller.start(partial(self.case.change.call, self)))
            assert self.error is None

    def flush(self):
        """Wait until the agent has answered all that the client has sent."""
        self.caller.read_answers()
        with Disco(self.relay.path, timeout=DEADLINE) as newest:  # the relay serves it last
            newest.ping()

    def close_handles(self):
        for handle in self.handles.values():
            self.caller.run(handle.close)

    def _clean_up(self):
        self.relay.release()
        try:
            self.caller.run(self.disco.close)
        finally:
            self.relay.close()


class Batch:
    def __init__(self, cases, stack):
        self._foreign_readers = late_readers()
        self._cluster = stack.enter_context(Cluster("a"))
        self._path = self._cluster["a"].socket
        self.trials = [Trial(it, f"s{index}", self._path, stack) for index, it in enumerate(cases)]

    def run(self):
        restarted, others = _split(self.trials, lambda case: case.story == "restarted")
        _each(restarted, Trial.prepare)
        self._settle(restarted)
        for trial in restarted:
            trial.caller.is_keeper_late = True
        self._restart()
        _each(others, Trial.prepare)
        self._settle(others)
        self._show(self.trials, Oracle.note_start)

        killed, spared = _split(self.trials, lambda case: case.fault == "kill")
        _each(spared, Trial.cut, Trial.end_stall, Trial.recover)
        self._check(spared, "the recovery")

        _each(killed, Trial.cut)
        _each(spared, lambda it: it.relay.close())
        self._cluster["a"].kill()
        _each(killed, Trial.end_stall)
        self._cluster.start("a")
        _each(spared, lambda it: it.relay.open())
        _each(killed, Trial.recover)
        self._check(self.trials, "the kill")

        self._restart()
        self._check(self.trials, "a further restart")
        _each(self.trials, Trial.close_handles)
        self._show(self.trials, Oracle.check_end)

    def _restart(self):
        _each(self.trials, lambda it: it.relay.close())
        self._cluster["a"].stop()
        self._cluster.start("a")
        _each(self.trials, lambda it: it.relay.open())

    def _settle(self, trials):
        """Wait until the clients have nothing left to do, so that a list is their last word."""
        with Disco(self._path, timeout=DEADLINE) as observer:
            incarnation = observer.hello().incarnation
        _each(trials, Trial.flush)
        wait_until(lambda: late_readers() <= self._foreign_readers)
        _each(trials, lambda it: wait_until(partial(it.caller.is_settled, incarnation)))

    def _check(self, trials, moment):
        self._settle(trials)
        self._show(trials, partial(Oracle.check, moment=moment))

    def _show(self, trials, method):
        """Call a method of each oracle with what the agent lists: the entries by id or key."""
        with Disco(self._path, timeout=DEADLINE) as observer:
            for trial in trials:
                listed = defaultdict(list)
                for instance in observer.list(trial.name, all=True):
                    listed[instance.id].append(fields_of(instance))
                for meta in observer.tracked(trial.name):
                    listed[meta.key].append(fields_of(meta))
                method(trial.oracle, listed)


def run(cases):
    """Run these cases, and return their oracles."""
    with ExitStack() as stack:
        batch = Batch(cases, stack)
        batch.run()
    return [it.oracle for it in batch.trials]


def _split(trials, fits):
    return [it for it in trials if fits(it.case)], [it for it in trials if not fits(it.case)]


def _each(trials, *steps):
    for trial in trials:
        try:
            for step in steps:
                step(trial)
        except BaseException as error:
            error.add_note(f"in the case: {trial.case}")
            raise
