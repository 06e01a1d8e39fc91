"""How fast each user may send. Without a limit, a plain loop would overrun the ring."""

from discoagent.broadcast.limits import MESSAGE_OVERHEAD, MIB, USER_BYTES_PER_SECOND, WAIT_MAX
from discoagent.errors import InvalidRequest

BURST = 1.0  # seconds of the rate that need not wait


class Allowances:
    """For each user, the time until which its messages have used up the rate."""

    def __init__(self) -> None:
        self._used_until: dict[int, float] = {}

    def take(self, uid: int, size: int, now: float) -> float:
        """Count a message; return the seconds for which its answer must wait.

        Raises InvalidRequest if that would be too long, and then does not count it.
        """
        cost = (size + MESSAGE_OVERHEAD) / USER_BYTES_PER_SECOND
        until = max(self._used_until.get(uid, now), now) + cost
        wait = until - now - BURST
        if wait > WAIT_MAX:
            raise InvalidRequest(
                f"uid {uid} sends more than {USER_BYTES_PER_SECOND // MIB} MiB a second, so this "
                "message was not sent: wait for each answer, or send less",
                kind="limit",
            )
        self._used_until[uid] = until
        return max(wait, 0.0)

    def tick(self, now: float) -> None:
        """Forget the users that have their whole burst again."""
        self._used_until = {uid: until for uid, until in self._used_until.items() if until > now}
