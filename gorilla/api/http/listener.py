"""The listener, which accepts all waiting connections in every turn of the event loop.

uvloop accepts only one in a turn. When turns are long, clients then wait until their patience is
over while the node is idle, and the node would later serve a queue of clients that have gone.
"""

import asyncio
import logging
import os
import select
import socket
from collections import deque
from collections.abc import Sized
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from gorilla.api.http.delayed_refusals import DelayedRefusals
from gorilla.api.http.porch import Doorkeeper, Porch
from gorilla.service.background import Recurring

if TYPE_CHECKING:
    from gorilla.api.http.tls import Entrance

log = logging.getLogger(__name__)

TAKEN_MAX: Final = 1_024
"""Most connections accepted in one turn of the event loop."""

OPENED_MAX: Final = 128
"""Most connections opened for service in one turn; more would make the turn long."""

OLDEST_EVERY: Final = 4
"""One of so many connections is the one that has waited longest; the others are the latest ones."""

CROWD: Final = 8
"""Number of connections in one turn from which those with gone clients are not even opened."""

PAUSE_S: Final = 0.1
"""Pause in accepting when the process has no room for another connection."""

_HUNG_UP: Final = getattr(select, "POLLRDHUP", 0)
"""Flag for hang-ups of half a connection; whole ones are always reported."""


class Opener(Doorkeeper, Protocol):
    """The port to the server, which makes the protocols of new connections."""

    held_back: DelayedRefusals
    outside: Sized

    def __call__(self, *, is_coming: bool = False) -> asyncio.BaseProtocol:
        """Make a protocol; ``is_coming`` if room for its acquire is already counted."""
        ...

    def looks_outside(self, count: int) -> bool:
        """Return whether new connections go to the porch, which has ``count`` callers already."""
        ...

    def given_up_at_door(self, count: int) -> None:
        """Record that ``count`` clients hung up before their connections were opened."""
        ...

    def not_opened(self, *, is_coming: bool) -> None:
        """Record that the connection of the last protocol failed."""
        ...


class Listener:
    """Listens on all addresses of a host."""

    def __init__(
        self, opener: Opener, bound: asyncio.Server, entrance: "Entrance | None" = None
    ) -> None:
        """Take a server that is bound to its addresses and does not accept connections itself.

        With TLS, all connections come through ``entrance``.
        """
        self._opener = opener
        self._entrance = entrance
        self._bound = bound
        self._loop = asyncio.get_running_loop()
        self._opening: set[asyncio.Task[None]] = set()
        self._arrived: deque[socket.socket] = deque()
        self._looking = Recurring(
            self._loop, "opening connections", self._look, 0, lambda: self._arrived
        )
        self.porch = Porch(self._loop, opener, self._let_in, opener.held_back)
        opener.outside = self
        # Duplicates, because the event loop manages the server's own sockets.
        self._sockets = [socket.socket(fileno=os.dup(one.fileno())) for one in bound.sockets]
        self.port: int = self._sockets[0].getsockname()[1]

    def __len__(self) -> int:
        """Return the number of connections that are not opened for service yet."""
        return len(self.porch) + (0 if self._entrance is None else len(self._entrance))

    def start(self, backlog: int) -> None:
        """Start to accept connections.

        Raises:
            OSError: The address is in use.

        """
        for listening in self._sockets:
            listening.setblocking(False)  # noqa: FBT003  the library's own signature
            listening.listen(backlog)
            self._loop.add_reader(listening, self._take, listening)

    def stop(self) -> None:
        """Stop accepting connections; existing ones go on."""
        for listening in self._sockets:
            self._loop.remove_reader(listening)
            listening.close()
        self._sockets.clear()
        self._bound.close()

    def close(self) -> None:
        """Close the connections that were not opened for service."""
        self.porch.close()
        if self._entrance is not None:
            self._entrance.close()
        while self._arrived:
            self._arrived.pop().close()

    def _take(self, listening: socket.socket) -> None:
        """Accept all waiting connections, as the system would give out the oldest ones first."""
        for _ in range(TAKEN_MAX):
            try:
                connected, _address = listening.accept()
            except (BlockingIOError, InterruptedError, ConnectionError):
                break
            except OSError as error:
                self._pause(listening, error)
                break
            connected.setblocking(False)  # noqa: FBT003  the library's own signature
            self._arrived.append(connected)
        self._looking.start_now()

    def _look(self) -> None:
        """Open the latest connections first, as their clients have the most patience left.

        Some of the oldest are opened in between, so that none waits for good.
        """
        arrived, looked_at, opened, gone = self._arrived, 0, 0, 0
        is_crowd = len(arrived) > CROWD
        while arrived and opened < OPENED_MAX:
            looked_at += 1
            connected = arrived.pop() if looked_at % OLDEST_EVERY else arrived.popleft()
            if is_crowd and is_gone(connected.fileno()):
                connected.close()
                gone += 1
            elif self._entrance is not None:
                self._entrance.take(connected, self._receive)
                opened += 1
            else:
                opened += self._receive(connected)
        if gone:
            self._opener.given_up_at_door(gone)

    def _receive(self, connected: socket.socket) -> bool:
        """Take a connection to the porch, or open it; return whether it was opened."""
        if self._opener.looks_outside(len(self)):
            self.porch.take(connected)
            return False
        self._let_in(connected, is_coming=False)
        return True

    def _let_in(self, connected: socket.socket, *, is_coming: bool) -> None:
        opening = self._loop.create_task(self._open(connected, is_coming=is_coming))
        self._opening.add(opening)
        opening.add_done_callback(self._opening.discard)

    async def _open(self, connected: socket.socket, *, is_coming: bool) -> None:
        try:
            make = partial(self._opener, is_coming=is_coming)
            await self._loop.connect_accepted_socket(make, connected)
        except OSError:
            self._opener.not_opened(is_coming=is_coming)
            connected.close()

    def _pause(self, listening: socket.socket, error: OSError) -> None:
        """Stop accepting for a moment: trying again at once would keep the node busy."""
        log.warning("can't accept more connections at the moment: %s", error.strerror or error)
        self._loop.remove_reader(listening)
        self._loop.call_later(PAUSE_S, self._resume, listening)

    def _resume(self, listening: socket.socket) -> None:
        if listening in self._sockets:
            self._loop.add_reader(listening, self._take, listening)


def is_gone(descriptor: int) -> bool:
    """Return whether a client has hung up, even if the event loop does not know it yet."""
    poll = select.poll()
    poll.register(descriptor, _HUNG_UP)
    return bool(poll.poll(0))
