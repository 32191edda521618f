"""The simulated network between nodes: messages arrive in order, or not at all.

A message is delivered on the connection that it was sent on, after the earlier messages of that
connection, as long as the receiver still considers the connection open. Either side may notice a
break first. During a partition, messages are held; they arrive when it heals, unless the connection
is reset first.
"""

import random
from collections import deque
from functools import partial
from typing import Any, Protocol

import msgspec

from tests.support.sim.machine.bottleneck import Bottleneck, Direction
from tests.support.sim.machine.scheduler import Scheduler

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder().decode

Connection = tuple[str, str, int]
"""One direction of a connection: its sender, its receiver and its number."""


class Endpoint(Protocol):
    """The interface of a node that the network uses."""

    id: str
    is_paused: bool

    @property
    def is_up(self) -> bool:
        """Whether a process runs there."""
        ...

    def link_up(self, peer: str) -> None:
        """Handle a new connection to ``peer``."""
        ...

    def link_down(self, peer: str) -> None:
        """Handle the loss of the connection to ``peer``."""
        ...

    def refused(self, peer: str) -> None:
        """Handle a connection attempt that failed because ``peer`` is not listening."""
        ...

    def dials(self, peer: str) -> bool:
        """Whether its process wants a connection to ``peer``."""
        ...

    def removed(self, peer: str) -> bool:
        """Whether its process knows that ``peer`` was removed for good."""
        ...

    def told_removed(self, by: str) -> None:
        """Handle ``by`` refusing the connection because this node was removed."""
        ...

    def deliver(self, peer: str, message: dict[str, Any]) -> None:
        """A message of ``peer`` arrived."""
        ...


class LatencyModel:
    """The network's latency: its usual range, and the share of much slower messages."""

    def __init__(
        self, low_s: float = 0.001, high_s: float = 0.02, slow: float = 0.02, slow_s: float = 0.6
    ) -> None:
        self.low_s = low_s
        self.high_s = high_s
        self.slow = slow
        self.slow_s = slow_s

    def latency(self, rng: random.Random) -> float:
        """Return how long one message takes."""
        if rng.random() < self.slow:
            return rng.uniform(self.high_s, self.slow_s)
        return rng.uniform(self.low_s, self.high_s)


class Network:
    """All connections of the cluster."""

    def __init__(self, scheduler: Scheduler, weather: LatencyModel, unsent_bytes_max: int) -> None:
        self._scheduler = scheduler
        self._rng = scheduler.random("network")
        self.weather = self.usual_weather = weather
        self._nodes: dict[str, Endpoint] = {}
        self._blocked: dict[tuple[str, str], None] = {}
        self._side: dict[tuple[str, str], int] = {}
        self._queues: dict[Connection, deque[tuple[float, bytes]]] = {}
        self._bottlenecks: dict[tuple[str, str], Bottleneck] = {}
        self._unsent_bytes_max = unsent_bytes_max
        self._epoch = 0
        self.doubles_until = 0.0
        """Until when offers arrive twice (true seconds)."""
        self.counts = dict.fromkeys(("connections", "messages", "messages held", "doubled"), 0)
        self.counts["slow links aborted"] = 0

    def join(self, node: Endpoint) -> None:
        """Add a node; from now on it is dialled by, and dials, those that want it."""
        for other in self._nodes:
            self._scheduler.after(self._rng.uniform(0, 0.05), self._dial, other, node.id)
        self._nodes[node.id] = node

    def leave(self, node: str) -> None:
        """Remove a node permanently; the others notice it as they do a crash."""
        self._nodes.pop(node)
        self.lost(node)

    # Connections

    def _dial(self, a: str, b: str) -> None:
        one, two = self._nodes.get(a), self._nodes.get(b)
        if one is None or two is None:
            return
        self._scheduler.after(self._rng.uniform(0.02, 0.2), self._dial, a, b)
        if not one.is_up or not two.is_up:
            self._dial_the_dead(one, two)
            return
        is_linked = (a, b) in self._side and (b, a) in self._side
        if is_linked or (a, b) in self._blocked or (b, a) in self._blocked:
            if is_linked and (one.removed(b) or two.removed(a)):
                self.reset(a, b)
            return
        if not one.is_paused and not two.is_paused and (one.dials(b) or two.dials(a)):
            for node, peer in ((one, two), (two, one)):
                if node.removed(peer.id):
                    peer.told_removed(node.id)
                    return
            self._connect(one, two)

    def _dial_the_dead(self, one: Endpoint, two: Endpoint) -> None:
        for node, peer in ((one, two.id), (two, one.id)):
            ends = ((node.id, peer), (peer, node.id))
            is_cut = any(end in self._blocked for end in ends)
            is_linked = all(end in self._side for end in ends)
            if node.is_up and not is_cut and not is_linked and node.dials(peer):
                node.refused(peer)

    def _connect(self, one: Endpoint, two: Endpoint) -> None:
        self._epoch += 1
        self.counts["connections"] += 1
        self._scheduler.note("connect", one.id, two.id, self._epoch)
        for node, peer in ((one, two.id), (two, one.id)):
            if self._side.pop((node.id, peer), None) is not None:
                node.link_down(peer)
            self._side[node.id, peer] = self._epoch
            node.link_up(peer)

    def reset(self, a: str, b: str) -> None:
        """Break the connection; ``a`` notices now, ``b`` in a while."""
        epoch = self._side.get((a, b))
        if epoch is not None:
            self._close(a, b, epoch)
            self._scheduler.after(self._rng.uniform(0, 0.5), self._close, b, a, epoch)

    def _close(self, a: str, b: str, epoch: int) -> None:
        if self._side.get((a, b)) == epoch:
            self._drop_side(a, b, epoch)
            self._scheduler.note("disconnect", a, b, epoch)
            if a in self._nodes:
                self._nodes[a].link_down(b)

    def _drop_side(self, a: str, b: str, epoch: int) -> None:
        del self._side[a, b]
        self._queues.pop((b, a, epoch), None)
        if (a, b) in self._bottlenecks:
            self._bottlenecks[a, b].discard((a, b, epoch))

    def lost(self, node: str) -> None:
        """Break the connections of a node whose process ended; each peer notices after a delay."""
        for (a, b), epoch in list(self._side.items()):
            if a == node:
                self._drop_side(a, b, epoch)
            elif b == node:
                self._scheduler.after(self._rng.uniform(0, 0.8), self._close, a, b, epoch)

    # Messages

    def send(
        self, sender: str, receiver: str, message: dict[str, Any], leaves_at: float = 0.0
    ) -> None:
        """Put a message on the current connection, or drop it when there is none.

        ``leaves_at`` is the true time that the sender has reached, if it has stalled.
        """
        epoch = self._side.get((sender, receiver))
        if epoch is None:
            return
        sending = ((sender, receiver, epoch), _encode(message), message.get("type") == "offer")
        if leaves_at > self._scheduler.now:
            self._scheduler.at(leaves_at, self._transmit, *sending)
        else:
            self._transmit(*sending)

    def _transmit(self, key: Connection, data: bytes, is_offer: bool) -> None:
        sender, receiver, epoch = key
        if self._side.get((sender, receiver)) != epoch:
            return
        bottleneck = self._bottlenecks.get((sender, receiver))
        if bottleneck is None:
            self._carry(key, data, is_offer)
        elif bottleneck.unsent_bytes(key) + len(data) > self._unsent_bytes_max:
            self.counts["slow links aborted"] += 1
            self.reset(sender, receiver)
        else:
            bottleneck.send(key, data, partial(self._passed, key, data, is_offer))

    def _passed(
        self, key: Connection, data: bytes, is_offer: bool, _packet: bytes, is_last: bool
    ) -> None:
        if is_last:
            self._carry(key, data, is_offer)

    def _carry(self, key: Connection, data: bytes, is_offer: bool) -> None:
        queue = self._queues.setdefault(key, deque())
        ready = self._scheduler.now + self.weather.latency(self._rng)
        if queue:
            ready = max(ready, queue[-1][0])
        was_empty = not queue
        self.counts["messages"] += 1
        queue.append((ready, data))
        if is_offer and self._scheduler.now < self.doubles_until:
            self.counts["doubled"] += 1
            queue.append(queue[-1])
        if was_empty:
            self._scheduler.after(ready - self._scheduler.now, self._arrive, key)

    def _arrive(self, key: Connection) -> None:
        queue = self._queues.get(key)
        if not queue:
            return
        sender, receiver, epoch = key
        if (sender, receiver) in self._blocked:
            self.counts["messages held"] += 1
            self._scheduler.after(0.05, self._arrive, key)
            return
        _, data = queue.popleft()
        if queue:
            self._scheduler.after(queue[0][0] - self._scheduler.now, self._arrive, key)
        if self._side.get((receiver, sender)) != epoch:
            del self._queues[key]
            return
        message = _decode(data)
        if self._scheduler.is_tracing:
            self._scheduler.note(sender, "->", receiver, brief(message))
        self._nodes[receiver].deliver(sender, message)

    # Slow links

    def throttle(self, node: str, direction: Direction, bytes_per_s: float) -> Bottleneck:
        """Limit what a node receives or sends, except on links that are slow already."""
        bottleneck = Bottleneck(self._scheduler, bytes_per_s)
        for peer in self._nodes:
            ends = (peer, node) if direction == "in" else (node, peer)
            self._bottlenecks.setdefault(ends, bottleneck)
        return bottleneck

    def unthrottle(self, repaired: Bottleneck) -> None:
        """Remove a limit of :meth:`throttle`; its backlog is sent at once."""
        links = self._bottlenecks.items()
        self._bottlenecks = {ends: link for ends, link in links if link is not repaired}
        repaired.open_up()

    # Partitions

    def block(self, sender: str, receiver: str) -> None:
        """Hold what ``sender`` sends to ``receiver``, and let them make no new connection."""
        self._blocked[sender, receiver] = None

    def unblock(self, sender: str, receiver: str) -> None:
        """Let what ``sender`` sends to ``receiver`` through."""
        self._blocked.pop((sender, receiver), None)

    def heal(self) -> None:
        """Remove all partitions, and stop duplicating offers."""
        self.doubles_until = 0.0
        self._blocked.clear()

    def calm_down(self) -> None:
        """Stop delaying messages, since lasting slowness would be a lasting fault."""
        self.weather = self.usual_weather = LatencyModel(slow=0.0)
        for bottleneck in list(self._bottlenecks.values()):
            self.unthrottle(bottleneck)

    def reset_blocked(self) -> None:
        """Break the connections that are blocked, as a timeout of TCP would."""
        for a, b in list(self._blocked):
            self.reset(a, b)


def brief(message: dict[str, Any]) -> str:
    """Return a message in a few words, for the trace."""
    words = [str(message.get("type"))]
    for name, value in message.items():
        if name == "entries":
            words.append(f"[{value[0][1]}-{value[-1][1]}]" if value else "[]")
        elif name != "type":
            words.append(f"{name}={_short(value)}")
    return " ".join(words)


def _short(value: object) -> str:
    text = f"<{len(value)} bytes>" if isinstance(value, bytes) else str(value)
    return text if len(text) <= 40 else text[:37] + "..."
