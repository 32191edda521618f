"""Connections between simulated machines: bytes arrive in order, after a while."""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from typing_extensions import override

from tests.support.sim.machine.bottleneck import Bottleneck

if TYPE_CHECKING:
    from tests.support.virtual.machines import Machine

Factory = Callable[[], asyncio.BaseProtocol]
Direction = tuple[str, str]
"""A direction of traffic: the names of the sending and the receiving machine."""


@dataclass(slots=True)
class Net:
    """The simulated network: its listeners, latencies, partitions and traffic."""

    one_way_s: Callable[[str, str], float]
    """Returns the one-way latency between two machines (seconds)."""
    listeners: dict[tuple[str, int], tuple["Machine", Factory]] = field(default_factory=dict)
    cut_off: set[str] = field(default_factory=set)
    """Partitioned machines; everything sent to or from them is lost."""
    written: dict[Direction, list[bytes]] = field(default_factory=lambda: defaultdict(list))
    """Every write to a socket, by direction."""
    bottlenecks: dict[Direction, Bottleneck] = field(default_factory=dict)
    """The slow links; several directions may share one."""

    def carry(
        self,
        near: "Machine",
        far: "Machine",
        call: Callable[..., object],
        *args: Any,
        not_before: float = 0.0,
    ) -> float:
        """Schedule a call on ``far`` after the latency, unless it is cut off; return its time."""
        there_at = max(near.scheduler.now + self.one_way_s(near.name, far.name), not_before)
        if not self.cut_off & {near.name, far.name}:
            far.post_at(there_at, call, *args)
        return there_at


class Transport(asyncio.Transport):
    """One end of a connection."""

    def __init__(self, net: Net, near: "Machine", far: "Machine") -> None:
        super().__init__()
        self._net, self._near, self._far = net, near, far
        self._protocol: asyncio.Protocol | None = None
        self._there_at = 0.0
        """When the last write arrives."""
        self._deferred = 0
        """How many writes wait for the end of a stall."""
        self._is_closed = False
        self.other: Transport

    def open(self, protocol: asyncio.BaseProtocol) -> None:
        """Attach a protocol to the established connection."""
        assert isinstance(protocol, asyncio.Protocol)
        self._protocol = protocol
        self._near.ends[self] = None
        protocol.connection_made(self)

    @override
    def write(self, data: bytes | bytearray | memoryview) -> None:
        if data and not self._is_closed:
            piece = bytes(data)
            self._net.written[self._near.name, self._far.name].append(piece)
            self._send(piece)

    @property
    def _bottleneck(self) -> Bottleneck | None:
        return self._net.bottlenecks.get((self._near.name, self._far.name))

    def _send(self, data: bytes) -> None:
        """Send data, or the end of the stream if it is empty, once the process has got this far."""
        if self._near.clock.ahead_s or self._deferred:
            self._deferred += 1
            self._near.scheduler.at(self._near.now, self._send_deferred, data)
        else:
            self._transmit(data)

    def _send_deferred(self, data: bytes) -> None:
        self._deferred -= 1
        self._transmit(data)

    def _transmit(self, data: bytes) -> None:
        if (bottleneck := self._bottleneck) is None:
            self._carry(data)
        else:
            bottleneck.send(self, data, lambda packet, _is_last: self._carry(packet))

    def _carry(self, data: bytes) -> None:
        """Deliver data or the end of the stream, after all that was sent before."""
        call, args = (self.other.arrived, (data,)) if data else (self.other.lost, ())
        self._there_at = self._net.carry(
            self._near, self._far, call, *args, not_before=self._there_at
        )

    def arrived(self, data: bytes) -> None:
        """Pass data from the other end to the protocol."""
        if not self._is_closed and self._protocol is not None:
            self._protocol.data_received(data)

    @override
    def close(self) -> None:
        if not self._is_closed:
            self._send(b"")
            self._near.loop.call_soon(self.lost)

    write_eof = close

    @override
    def abort(self) -> None:
        if not self._is_closed and (bottleneck := self._bottleneck) is not None:
            bottleneck.discard(self)
        self.close()

    def lost(self) -> None:
        """Mark the connection as closed, and notify the protocol."""
        if not self._is_closed:
            self._is_closed = True
            self._near.ends.pop(self, None)
            if self._protocol is not None:
                self._protocol.connection_lost(None)

    @override
    def is_closing(self) -> bool:
        return self._is_closed

    @override
    def get_write_buffer_size(self) -> int:
        bottleneck = self._bottleneck
        return 0 if bottleneck is None else bottleneck.unsent_bytes(self)

    @override
    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Nothing to do: writing is never paused."""

    @override
    def pause_reading(self) -> None:
        """Nothing to do: nobody here writes more than is read."""

    resume_reading = pause_reading


def pair(net: Net, near: "Machine", far: "Machine") -> tuple[Transport, Transport]:
    """Return the two ends of a new connection."""
    ends = Transport(net, near, far), Transport(net, far, near)
    ends[0].other, ends[1].other = ends[1], ends[0]
    return ends
