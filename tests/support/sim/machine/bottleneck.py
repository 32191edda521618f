"""A slow link: the connections that pass it share a limited number of bytes per second."""

import math
from collections import deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from typing import Literal

from tests.support.sim.machine.scheduler import Scheduler

PACKET_BYTES = 1_448
"""How many bytes a connection sends before the next connection gets the link."""

Direction = Literal["in", "out"]
"""Whether a bottleneck limits what a machine receives, or what it sends."""

OnPacket = Callable[[bytes, bool], None]
"""Receives a part of a write that has passed, and whether that part is the last."""


@dataclass(slots=True)
class _Backlog:
    """The writes of one connection that have not passed yet."""

    writes: deque[tuple[bytes, OnPacket]] = field(default_factory=deque)
    size: int = 0


class Bottleneck:
    """Passes the bytes of each connection in order, and serves the connections in rotation.

    As with TCP, a connection with a long backlog does not hold up the small writes of another.
    """

    def __init__(self, scheduler: Scheduler, bytes_per_s: float) -> None:
        self._scheduler = scheduler
        self._bytes_per_s = bytes_per_s
        self._backlogs: dict[Hashable, _Backlog] = {}
        """By connection; the first is sending."""

    def send(self, connection: Hashable, data: bytes, on_packet: OnPacket) -> None:
        """Queue a write behind the earlier writes of its connection."""
        was_idle = not self._backlogs
        backlog = self._backlogs.setdefault(connection, _Backlog())
        backlog.writes.append((data, on_packet))
        backlog.size += len(data)
        if was_idle:
            self._start_packet()

    def unsent_bytes(self, connection: Hashable) -> int:
        """Return the size of a connection's backlog."""
        backlog = self._backlogs.get(connection)
        return 0 if backlog is None else backlog.size

    def discard(self, connection: Hashable) -> None:
        """Drop the backlog of an aborted connection."""
        if connection in self._backlogs:
            self._backlogs[connection] = _Backlog()

    def open_up(self) -> None:
        """Pass all backlogs at once; nothing may be sent afterwards."""
        backlogs, self._backlogs = self._backlogs, {}
        for backlog in backlogs.values():
            _pass_bytes(backlog, math.inf)

    def _start_packet(self) -> None:
        connection, backlog = next(iter(self._backlogs.items()))
        size = min(backlog.size, PACKET_BYTES)
        self._scheduler.after(size / self._bytes_per_s, self._finish_packet, connection, size)

    def _finish_packet(self, connection: Hashable, size: int) -> None:
        backlog = self._backlogs.pop(connection, None)
        if backlog is None:
            return  # the link was repaired meanwhile
        _pass_bytes(backlog, size)
        if backlog.writes:
            self._backlogs[connection] = backlog
        if self._backlogs:
            self._start_packet()


def _pass_bytes(backlog: _Backlog, size: float) -> None:
    while backlog.writes and len(backlog.writes[0][0]) <= size:
        data, on_packet = backlog.writes.popleft()
        size -= len(data)
        backlog.size -= len(data)
        on_packet(data, True)
    if backlog.writes and size:
        data, on_packet = backlog.writes[0]
        backlog.writes[0] = (data[int(size) :], on_packet)
        backlog.size -= int(size)
        on_packet(data[: int(size)], False)
