"""The dialer of one other member, which tries again as long as there is no link to it.

The member with the greater name dials the lesser one. The lesser only *probes*: it opens a
connection and drops it, to learn whether anybody listens there. A refused connection means that
the process is dead, which is known at once, long before silence would tell. If no link comes
about for a while (the greater may not know of the lesser, or not its address), the lesser dials as
well.
"""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from gorilla.consensus.peers.link import Link
from gorilla.values.addresses import Address


@dataclass(frozen=True)
class Pace:
    """The timing of attempts (all in seconds)."""

    attempt_s: float = 2.0
    """For name resolution and connecting, together."""
    pause_s_min: float = 0.05
    pause_s_max: float = 1.0
    probing_s: float = 2.0
    """Time without a link in which the lesser member only probes."""


class Dialer:
    """Keeps one member linked, or probes whether it is up."""

    def __init__(
        self,
        *,
        address: Callable[[], Address | None],
        is_linked: Callable[[], bool],
        connect: Callable[[str, int], Awaitable[Link]],
        failed: Callable[[OSError | ValueError], None],
        retries_at_once: Callable[[], bool],
        probes_first: bool,
        pace: Pace,
        jitter: Callable[[], float],
    ) -> None:
        """Prepare; :meth:`run` does the work.

        Args:
            address: Returns the member's present address; None when it is no longer a member.
            is_linked: Tells whether there is a link to it, by whoever dialled.
            connect: Connects to an IP address and port, and returns the link in its handshake.
            failed: Told why an attempt has failed.
            retries_at_once: Tells whether the next attempt is of another kind, and needs no pause.
            probes_first: Whether the other side is the one to dial.
            pace: How often.
            jitter: Returns random numbers from 0 to 1.

        """
        self._address = address
        self._is_linked = is_linked
        self._connect = connect
        self._failed = failed
        self._retries_at_once = retries_at_once
        self._probes_first = probes_first
        self._pace = pace
        self._jitter = jitter
        self._unlinked_at = asyncio.get_running_loop().time()
        self._changed = asyncio.Event()
        self._pause_s = pace.pause_s_min
        self._lookup: asyncio.Task[list[tuple[str, int]]] | None = None
        self._looked_up: Address | None = None

    def wake(self) -> None:
        """Look again at once: a link came or went, or the roster changed."""
        self._changed.set()

    async def run(self) -> None:
        """Try until cancelled."""
        try:
            while True:
                await self._until_unlinked()
                self._changed.clear()
                await self._attempt()
                if not self._is_linked() and not self._retries_at_once():
                    await self._pause()
        finally:
            if self._lookup is not None:
                self._lookup.cancel()

    async def _until_unlinked(self) -> None:
        """Wait while there is a link; one that lasted resets the pause."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        if not self._is_linked():
            return
        while self._is_linked():
            self._changed.clear()
            await self._changed.wait()
        self._unlinked_at = loop.time()
        if self._unlinked_at - began >= self._pace.pause_s_max:
            self._pause_s = self._pace.pause_s_min
        else:
            await self._pause()

    async def _pause(self) -> None:
        """Wait for the next attempt, or until there is news."""
        pause_s = self._pause_s * (0.5 + self._jitter() / 2)
        self._pause_s = min(self._pause_s * 2, self._pace.pause_s_max)
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause_s):
                await self._changed.wait()

    async def _attempt(self) -> None:
        try:
            address = self._address()
            if address is None:
                return
            async with asyncio.timeout(self._pace.attempt_s):
                link = await self._reach(address)
        except (OSError, ValueError) as error:  # timeouts and name resolution included
            self._failed(error)
        else:
            if link is not None:
                await link.settled  # bounded by the link's own deadline

    async def _reach(self, address: Address) -> Link | None:
        failures: list[OSError] = []
        unlinked_s = asyncio.get_running_loop().time() - self._unlinked_at
        is_probe = self._probes_first and unlinked_s < self._pace.probing_s
        connect = _probe if is_probe else self._connect
        for host, port in await self._resolve(address):
            try:
                return await connect(host, port)
            except OSError as error:
                failures.append(error)
        # "Refused" means that the process is dead: report it only if every address refused.
        failures.sort(key=lambda error: isinstance(error, ConnectionRefusedError))
        raise failures[0]

    async def _resolve(self, address: Address) -> list[tuple[str, int]]:
        """Resolve anew for each attempt, but never twice at once: a dead DNS piles up nothing."""
        if self._lookup is None or self._lookup.done() or self._looked_up != address:
            if self._lookup is not None:
                self._lookup.cancel()
            self._looked_up = address
            self._lookup = asyncio.create_task(_look_up(address))
        return await asyncio.shield(self._lookup)


async def _probe(host: str, port: int) -> Link | None:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(asyncio.Protocol, host, port)
    transport.abort()
    return None


def failure_text(error: OSError | ValueError) -> str:
    match error:
        case ConnectionRefusedError():
            return "connection refused"
        case TimeoutError():
            return "no answer"
        case socket.gaierror():
            return f"its name can't be resolved: {error.strerror}"
        case OSError():
            return error.strerror or str(error)
        case _:
            return f"its address is malformed: {error}"


async def _look_up(address: Address) -> list[tuple[str, int]]:
    loop = asyncio.get_running_loop()
    infos = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    found = [(str(info[4][0]), int(info[4][1])) for info in infos]
    return list(dict.fromkeys(found))
