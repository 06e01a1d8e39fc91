"""The clients of the local socket: their connections, users and long answers."""

import asyncio
import socket
from collections import deque
from dataclasses import dataclass, field

from discoagent.agent.host.credentials import Asker
from discoagent.api import protocol
from discoagent.api.zmtp import MessageReader


@dataclass(slots=True, eq=False)
class LongAnswer:
    """A long answer. `moved`: when its last frame was sent; `parked`: it waits for `resume`."""

    connection: "LocalConnection"
    frames: protocol.Frames
    moved: float
    parked: bool = False


@dataclass(slots=True, eq=False)
class LocalUser:
    """The connections of one user.

    - `due`: those that wait for their turn.
    - `blocked`: those with unread answers, and since when.
    - `waiting`: those with a long answer that has not begun.
    - `streams`: the long answers in progress.
    """

    connections: int = 0
    due: deque["LocalConnection"] = field(default_factory=deque)
    blocked: dict["LocalConnection", float] = field(default_factory=dict)
    streams: dict[LongAnswer, None] = field(default_factory=dict)
    waiting: deque["LocalConnection"] = field(default_factory=deque)
    timer: asyncio.TimerHandle | None = None


@dataclass(slots=True, eq=False)
class LocalConnection:
    """One client. `name` identifies it outside this file.

    - `refused`: the error that it gets, because its user's quota is exceeded.
    - `due`: it has its turn, or waits for it.
    - `hung_up`: it sends no more requests; `deaf`: it accepts no more answers.
    - `streams`, `queued`: its long answers in progress, and those that have not begun.
    - `out`: data to be sent at the end of the turn, with its `size`; while further requests wait,
      after the time `answer_by`.
    - `unsent`: data that the kernel had no room for, of which `sent` bytes were sent since.
    - `held`: the bytes counted in the quota of its user.
    """

    name: bytes
    socket: socket.socket
    asker: Asker
    user: LocalUser
    refused: str
    reader: MessageReader
    opening: asyncio.TimerHandle | None = None
    open: bool = True
    reading: bool = False
    due: bool = False
    hung_up: bool = False
    deaf: bool = False
    streams: deque[LongAnswer] = field(default_factory=deque)
    queued: deque[LongAnswer] = field(default_factory=deque)
    out: list[bytes] = field(default_factory=list)
    size: int = 0
    answer_by: float = 0.0
    unsent: bytes | None = None
    sent: int = 0
    held: int = 0
