"""The porch, where an overloaded node keeps new callers: there they cost next to nothing.

A connection that is opened for service takes a parser, a task and some timers. While there is no
room for another acquire, callers that ask for one are refused on the bare socket, which stays open:
if it were closed, they would connect again, which costs most of all. A caller that asks for
anything else, or asks when there is room, is let in with its request unread. Only the node's health
is also answered here: a monitor that restarts silent nodes must not wait behind a crowd.
"""

import asyncio
import contextlib
import socket
from typing import Final, Protocol

from gorilla.api.http.delayed_refusals import DelayedRefusals
from gorilla.api.http.limits import PLAIN_BYTES_MAX
from gorilla.service.background import Recurring

IDLE_S_MAX: Final = 5.0
"""Time without a request after which a caller is let in, and is then a client like any other."""

SWEEP_S: Final = 1.0
"""Interval between two checks for that."""


class Doorkeeper(Protocol):
    """The port to the decisions about callers."""

    def health_of(self, data: bytes) -> bytes | None:
        """Return the answer if the request is a plain one for this node's health, or else None."""
        ...

    def has_room(self) -> bool:
        """Return whether there is room for another acquire."""
        ...

    def refusal_of(self, data: bytes) -> bytes | None:
        """Return the refusal of a request, judged by its first bytes, or None to let it in."""
        ...

    def given_up(self) -> None:
        """Record that a client hung up before it was answered."""
        ...


class LetIn(Protocol):
    """The function that opens a connection for service."""

    def __call__(self, connected: socket.socket, *, is_coming: bool) -> None:
        """Serve a socket; ``is_coming`` if room for its acquire is already counted."""
        ...


class Guest:
    """A caller on the porch."""

    __slots__ = ("_porch", "held", "refused_s", "since_s", "socket")

    def __init__(self, porch: "Porch", connected: socket.socket, now_s: float) -> None:
        """Take a new connection."""
        self._porch = porch
        self.socket = connected
        self.since_s = now_s
        self.refused_s = float("-inf")
        self.held: bytes | None = None

    def drop(self, request: bytes) -> None:
        """Remove a request from the socket, which has only been peeked at."""
        with contextlib.suppress(OSError):
            # If the client hangs up at this moment, sending the answer fails and shows it.
            self.socket.recv(len(request))

    def tell(self, answer: bytes) -> None:
        """Send an answer; a client with so many unread answers that it doesn't fit is cut off."""
        try:
            is_sent = self.socket.send(answer) == len(answer)
        except OSError:
            is_sent = False
        if not is_sent:
            self._porch.see_off(self)


class Porch:
    """The callers on the porch."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        doorkeeper: Doorkeeper,
        let_in: LetIn,
        held_back: DelayedRefusals,
    ) -> None:
        """Refuse callers as ``doorkeeper`` decides, and pass all others to ``let_in``."""
        self._loop = loop
        self._doorkeeper = doorkeeper
        self._let_in = let_in
        self._held_back = held_back
        self._guests: set[Guest] = set()
        self._sweeping = Recurring(
            loop, "sweep of new connections", self._sweep, SWEEP_S, lambda: self._guests
        )

    def __len__(self) -> int:
        """Return the number of callers on the porch."""
        return len(self._guests)

    def take(self, connected: socket.socket) -> None:
        """Add a new connection."""
        guest = Guest(self, connected, self._loop.time())
        self._guests.add(guest)
        self._sweeping.start()
        self._loop.add_reader(connected, self._hear, guest)
        # By now the request has mostly arrived.
        self._hear(guest)

    def see_off(self, guest: Guest) -> None:
        """End a connection."""
        if guest in self._guests:
            self._forget(guest)
            guest.socket.close()

    def close(self) -> None:
        """End all connections."""
        for guest in list(self._guests):
            self.see_off(guest)
        self._sweeping.stop()

    def _sweep(self) -> None:
        """Let in callers without a request for long."""
        now_s = self._loop.time()
        for guest in list(self._guests):
            if guest.held is None and now_s - max(guest.since_s, guest.refused_s) > IDLE_S_MAX:
                self._admit(guest, is_coming=False)

    def _hear(self, guest: Guest) -> None:
        try:
            data = guest.socket.recv(PLAIN_BYTES_MAX + 1, socket.MSG_PEEK)
        except (BlockingIOError, InterruptedError):
            return
        except OSError:
            data = b""
        if not data:
            if guest.held is not None:
                self._doorkeeper.given_up()
            self.see_off(guest)
        elif guest.held is not None:
            # It sent another request before its answer: that needs the parser.
            answer, guest.held = guest.held, None
            guest.tell(answer)
            self._admit(guest, is_coming=False)
        elif (health := self._doorkeeper.health_of(data)) is not None:
            guest.drop(data)
            guest.tell(health)
        elif self._doorkeeper.has_room():
            self._admit(guest, is_coming=True)
        else:
            self._judge(guest, data)

    def _judge(self, guest: Guest, data: bytes) -> None:
        refused = self._doorkeeper.refusal_of(data)
        if refused is None:
            self._admit(guest, is_coming=False)
            return
        guest.drop(data)
        self._held_back.refuse(guest, refused)

    def _admit(self, guest: Guest, *, is_coming: bool) -> None:
        if guest in self._guests:
            self._forget(guest)
            self._let_in(guest.socket, is_coming=is_coming)

    def _forget(self, guest: Guest) -> None:
        guest.held = None
        self._guests.discard(guest)
        self._loop.remove_reader(guest.socket)
