"""Connects to one other member, and retries for as long as there is no link to it.

The member whose name sorts higher dials. The other only *probes*: it opens a connection and drops
it, to check that the peer is listening. A refused connection shows that the process is dead long
before a heartbeat timeout would. If there is still no link after a while (the higher member may not
know the lower one, or its address), the lower member dials as well.
"""

import asyncio
import contextlib
import socket
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from gorilla.consensus.peers.link import Link
from gorilla.values.addresses import Address


@dataclass(frozen=True)
class DialTiming:
    """Timeouts and backoff of connection attempts (all in seconds)."""

    attempt_s: float = 2.0
    """Timeout of one attempt, covering both name resolution and connecting."""
    pause_s_min: float = 0.05
    pause_s_max: float = 1.0
    probing_s: float = 2.0
    """How long the member with the lower name only probes before it dials too."""


class Dialer:
    """Maintains the link to one member, or probes whether that member is up."""

    def __init__(
        self,
        *,
        address: Callable[[], Address | None],
        is_linked: Callable[[], bool],
        connect: Callable[[str, int], Awaitable[Link]],
        failed: Callable[[OSError | ValueError], None],
        retries_at_once: Callable[[], bool],
        probes_first: bool,
        dial_timing: DialTiming,
        jitter: Callable[[], float],
    ) -> None:
        """Configure the dialer; :meth:`run` starts dialing.

        Args:
            address: Returns the member's current address, or None if it is no longer a member.
            is_linked: Returns whether a link to the member exists, whichever side dialled.
            connect: Connects to an IP address and port, and returns the link in its handshake.
            failed: Called with the error of each failed attempt.
            retries_at_once: Returns whether the next attempt uses another transport and needs no
                backoff.
            probes_first: Whether the other side is the one to dial.
            dial_timing: Timeouts and backoff.
            jitter: Returns random numbers from 0 to 1.

        """
        self._address = address
        self._is_linked = is_linked
        self._connect = connect
        self._failed = failed
        self._retries_at_once = retries_at_once
        self._probes_first = probes_first
        self._dial_timing = dial_timing
        self._jitter = jitter
        self._unlinked_at = asyncio.get_running_loop().time()
        self._changed = asyncio.Event()
        self._pause_s = dial_timing.pause_s_min
        self._lookup: asyncio.Task[list[tuple[str, int]]] | None = None
        self._looked_up: Address | None = None

    def wake(self) -> None:
        """Interrupt the current wait, because a link or the membership has changed."""
        self._changed.set()

    async def run(self) -> None:
        """Dial the member whenever there is no link to it, until cancelled."""
        try:
            while True:
                await self._wait_for_link_loss()
                self._changed.clear()
                await self._attempt_connection()
                if not self._is_linked() and not self._retries_at_once():
                    await self._pause()
        finally:
            if self._lookup is not None:
                self._lookup.cancel()

    async def _wait_for_link_loss(self) -> None:
        """Wait until the link is lost. A long-lived link resets the backoff."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        if not self._is_linked():
            return
        while self._is_linked():
            self._changed.clear()
            await self._changed.wait()
        self._unlinked_at = loop.time()
        if self._unlinked_at - began >= self._dial_timing.pause_s_max:
            self._pause_s = self._dial_timing.pause_s_min
        else:
            await self._pause()

    async def _pause(self) -> None:
        """Back off before the next attempt, or until :meth:`wake` is called."""
        pause_s = self._pause_s * (0.5 + self._jitter() / 2)
        self._pause_s = min(self._pause_s * 2, self._dial_timing.pause_s_max)
        self._changed.clear()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(pause_s):
                await self._changed.wait()

    async def _attempt_connection(self) -> None:
        try:
            address = self._address()
            if address is None:
                return
            async with asyncio.timeout(self._dial_timing.attempt_s):
                link = await self._connect_or_probe(address)
        except (OSError, ValueError) as error:  # timeouts and name resolution included
            self._failed(error)
        else:
            if link is not None:
                await link.settled  # bounded by the link's own deadline

    async def _connect_or_probe(self, address: Address) -> Link | None:
        failures: list[OSError] = []
        unlinked_s = asyncio.get_running_loop().time() - self._unlinked_at
        is_probe = self._probes_first and unlinked_s < self._dial_timing.probing_s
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
        """Resolve the address again, one lookup at a time, so that a DNS outage piles none up."""
        if self._lookup is None or self._lookup.done() or self._looked_up != address:
            if self._lookup is not None:
                self._lookup.cancel()
            self._looked_up = address
            self._lookup = asyncio.create_task(_look_up_address(address))
        return await asyncio.shield(self._lookup)


async def _probe(host: str, port: int) -> Link | None:
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_connection(asyncio.Protocol, host, port)
    transport.abort()
    return None


def describe_dial_error(error: OSError | ValueError) -> str:
    match error:
        case ConnectionRefusedError():
            return "connection refused"
        case TimeoutError():
            return "no response"
        case socket.gaierror():
            return f"its name can't be resolved: {error.strerror}"
        case OSError():
            return error.strerror or str(error)
        case _:
            return f"its address is malformed: {error}"


async def _look_up_address(address: Address) -> list[tuple[str, int]]:
    loop = asyncio.get_running_loop()
    infos = await loop.getaddrinfo(address.host, address.port, type=socket.SOCK_STREAM)
    found = [(str(info[4][0]), int(info[4][1])) for info in infos]
    return list(dict.fromkeys(found))
