"""Compares what the agent lists with what the application of a trial may believe."""

from discoagent import AgentUnavailable, DiscoError, Instance, TimeoutExpired
from tests.client.cuts.callers import ABORTS
from tests.client.cuts.changes import GONE
from tests.client.cuts.exemptions import EXEMPTIONS


def fields_of(entry):
    """Return what the table's calls can change in an instance or a meta."""
    if not isinstance(entry, Instance):
        return dict(entry.meta)
    checks = sorted(it["id"] for it in entry.checks)
    return {"port": entry.port, "address": entry.address, "state": entry.state, "checks": checks}


class Oracle:
    """Collects `faults`, and the `exemptions` that were needed.

    `listed` has a list of entries for each id or key, because a meta can be there twice.
    """

    def __init__(self, trial):
        self.case = trial.case
        self.faults, self.exemptions = [], set()
        self._trial, self._change = trial, trial.case.change
        self._before = self._recovered = None

    @property
    def is_closed_by_call(self):
        """True if the call has given the handle up, so that its entry must go."""
        method, error = self._change.method, self._trial.error
        if method == "Disco.deregister":  # it raises, and removes the instance later
            return not (error and self.case.ending == "interrupt")
        return method.endswith(".close") or (method == "Disco.untrack" and not error)

    def note_start(self, listed):
        self._before = listed

    def check_call(self):
        """Check that the call has returned, or raised the error that belongs to its cut."""
        case, change, error = self.case, self._change, self._trial.error
        defers = change.method.endswith(".close") and "hold" not in change.options
        if case.ending not in ("waits", "timeout"):
            is_right = isinstance(error, ABORTS)
        elif (case.ending, case.fault) == ("waits", "late") or defers or not change.require:
            is_right = error is None or (not change.effect and isinstance(error, DiscoError))
        else:
            is_right = type(error) is (
                AgentUnavailable if case.ending == "waits" else TimeoutExpired
            )
        if not is_right:
            self.faults.append(f"the call's error is {error!r}")

    def check(self, listed, moment):
        for key in self._change.effect:
            if fault := self._fault(key, listed[key]):
                self.faults.append(f"after {moment}, {key} is {listed[key]}, but {fault}")
        self._recovered = listed
        if not self._change.effect and self._trial.relay.received.count(self.case.operation) > 1:
            self.faults.append(f"after {moment}, the request has been repeated")

    def check_end(self, listed):
        """Check the list after all handles were closed."""
        if self.case.story != "closed" and "shared" not in self._change.options:
            for key in self._trial.handles:
                if listed[key] != self._recovered[key][1:]:  # `check` has judged a second meta
                    self.faults.append(f"{key} is {listed[key]} after `close` of its handle")

    def _fault(self, key, entries):
        if self._recovered is not None and entries != self._recovered[key]:
            return f"it was {self._recovered[key]}"
        said = self._said_by_handle(key)
        is_doubled = said and entries == 2 * said
        if is_doubled and self.case.story == "retried" and self._is_exempt(key, said):
            return None  # the meta of the first attempt, beside that of the second
        if said and self._trial.error is None and not self._has_effect(key, entries):
            return "the call has returned"
        if entries != said and not self._is_exempt(key, entries):
            return f"the open handles say {said}"
        return None

    def _said_by_handle(self, key):
        handle = self._trial.handles.get(key)
        if handle is None or self.is_closed_by_call or self._ends_with_client:
            return []
        return [fields_of(handle.tracked if hasattr(type(handle), "tracked") else handle.instance)]

    @property
    def _ends_with_client(self):
        return self.case.story == "closed" and not self._change.outlasts_client

    def _has_effect(self, key, entries):
        fields = self._change.effect[key]
        if fields is GONE:
            return not entries
        if not self._change.makes_handles:
            return entries == [self._before[key][0] | fields]
        return len(entries) == 1 and fields.items() <= entries[0].items()

    def _is_exempt(self, key, entries):
        if self._ends_with_client and key in self._trial.handles:
            return False
        executions = self._trial.relay.executed.count(self._change.requests.split()[0])
        is_executed = executions > list(self._change.effect).index(key)
        if not (self._has_effect(key, entries) if is_executed else entries == self._before[key]):
            return False
        exemptions = [it for it in EXEMPTIONS if it.applies(self._trial, key)]
        self.exemptions.update(exemptions[:1])
        return bool(exemptions)
