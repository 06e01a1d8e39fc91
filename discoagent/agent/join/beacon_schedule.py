"""When an agent sends its beacon, and when it greets the sender of one. Pure."""

from collections.abc import Callable, Collection
from math import inf

from discoagent.core.limits import NODES_MAX

ALONE_SECONDS = 1.0  # between two beacons of an agent without peers
JOINED_SECONDS = (10.0, 20.0)  # the range of the wait of an agent with peers
DELAY_PER_MEMBER, DELAY_MAX = 0.05, 10.0  # seconds before a greeting
GREETINGS = 6  # of a sender that stays unknown, a second apart

Uniform = Callable[[float, float], float]


class Sending:
    """The time of the next beacon on each interface.

    A peer's beacon restarts the wait. So only the member with the shortest wait sends, and a
    cluster sends about one datagram in 10 s, whatever its size.
    """

    def __init__(self, uniform: Uniform) -> None:
        self._uniform = uniform
        self._due: dict[int, float] = {}
        self._sent_at = -inf

    def next(self, *, alone: bool) -> float:
        """Return the time of the next beacon."""
        return self._sent_at + ALONE_SECONDS if alone else min(self._due.values(), default=inf)

    def take_due(self, interfaces: Collection[int], now: float, *, alone: bool) -> list[int]:
        """Return those of the interfaces on which to send now. A new one is due at once."""
        self._due = {it: self._due.get(it, now) for it in interfaces}
        on_all = alone and now >= self._sent_at + ALONE_SECONDS
        due = [it for it, at in self._due.items() if on_all or at <= now]
        if on_all or due:
            self._sent_at = now
        for interface in due:
            self.wait_anew(interface, now)
        return due

    def wait_anew(self, interface: int, now: float) -> None:
        """Restart the wait on an interface, because a member has sent there."""
        if interface in self._due:
            self._due[interface] = now + self._uniform(*JOINED_SECONDS)


class Greeting:
    """The unknown senders, and when to greet each.

    All members hear a newcomer. The delay lets the first of them introduce it, so that the others
    need not. The greeting is repeated, because a sender that has found another peer falls silent.
    """

    def __init__(self, uniform: Uniform) -> None:
        self._uniform = uniform
        self._waiting: dict[str, tuple[float, int]] = {}  # the time, and the greetings left

    def next(self) -> float:
        """Return the time of the next greeting."""
        return min((at for at, _ in self._waiting.values()), default=inf)

    def heard(self, sender: str, members: int, now: float) -> None:
        """Plan to greet a sender, unless that is planned."""
        if sender not in self._waiting and len(self._waiting) < NODES_MAX:
            delay = self._uniform(0, min(members * DELAY_PER_MEMBER, DELAY_MAX))
            self._waiting[sender] = now + delay, GREETINGS

    def take_due(self, is_known: Callable[[str], bool], now: float) -> list[str]:
        """Return the senders to greet now, and forget those that have become known."""
        self._waiting = {it: plan for it, plan in self._waiting.items() if not is_known(it)}
        due = [sender for sender, (at, _) in self._waiting.items() if at <= now]
        for sender in due:
            if left := self._waiting.pop(sender)[1] - 1:
                self._waiting[sender] = now + ALONE_SECONDS, left
        return due
