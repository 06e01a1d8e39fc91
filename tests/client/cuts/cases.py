"""All combinations of a call, a client, one of the call's requests, and a way to cut it."""

from itertools import product
from typing import NamedTuple

from tests.client.cuts.changes import CHANGES, Change

# The message at which the relay stalls, and how the stall ends. A lost message takes its
# connection with it. The client cannot tell a late request from a late answer.
FAULTS = [
    ("request", "lost"),
    ("request", "kill"),
    ("answer", "lost"),
    ("answer", "kill"),
    ("answer", "late"),
]
# What ends the caller's wait during the stall. A cancelled change goes on, and so can time out.
ENDINGS = {
    "threads": ["waits", "timeout", "interrupt"],
    "tasks": ["waits", "timeout", "cancel", "cancel+timeout"],
}
OMITTED = {
    ("hello", "request"),  # it changes nothing, so this equals the cut of its answer
    ("leave", "answer"),  # it would stop the agent of all cases
}


class Case(NamedTuple):
    change: Change
    client: str
    # plain. restarted: the agent has restarted just before the call. closed: the client is closed
    # before the recovery. retried: the call is made again as soon as the agent answers.
    story: str
    index: int  # of the request that is cut
    message: str
    fault: str
    ending: str

    def __str__(self):
        cut = f"{self.operation}#{self.index} {self.message} {self.fault}"
        return f"{self.change.name} {self.client} {self.story} {cut} {self.ending}"

    @property
    def operations(self):
        return self.change.operations(after_restart=self.story == "restarted")

    @property
    def operation(self):
        return self.operations[self.index]

    @property
    def key(self):
        """The id or key that the cut request is about."""
        return "ab"[self.operations[: self.index].count(self.operation)]


def stories_of(change):
    yield "plain"
    if change.operations(after_restart=True) != change.operations(after_restart=False):
        yield "restarted"
    if change.effect and change.method != "Disco.close":
        yield "closed"
    if change.makes_handles or change.is_of_handle:
        yield "retried"


def all_cases():
    return [
        Case(change, client, story, index, message, fault, ending)
        for change, client in product(CHANGES, ENDINGS)
        for story in stories_of(change)
        for index, operation in enumerate(change.operations(after_restart=story == "restarted"))
        for (message, fault), ending in product(FAULTS, ENDINGS[client])
        if (operation, message) not in OMITTED
    ]
