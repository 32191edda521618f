"""Looks up host names and connects to one of their addresses, both with a deadline.

The system's resolver has no deadline: without a network, it may take half a minute, and an
extension of a lock can't wait for that.
"""

import socket
import threading
from collections import deque
from collections.abc import Sequence
from typing import Final

from gorilla import keep_old_names
from gorilla.client.core import clock
from gorilla.client.transports.latches import Latch

CONNECT_TIMEOUT_S_MIN: Final = 0.001
DEMOTED_ADDRESSES_MAX: Final = 64
"""Maximum number of failed addresses that are remembered."""

Address = tuple[
    socket.AddressFamily, socket.SocketKind, int, str, tuple[str, int] | tuple[str, int, int, int]
]
SocketOption = tuple[int, int, int | bytes]


class _Lookup:
    """One DNS lookup and its result; any number of threads may wait for it."""

    def __init__(self) -> None:
        self.is_done = Latch()
        self.found: list[Address] = []
        self.error: OSError | None = None


class Resolver:
    """Resolves host names with a timeout; concurrent lookups of one name share a query."""

    def __init__(self) -> None:
        self._guard = threading.Lock()
        self._lookups: dict[tuple[str, int], _Lookup] = {}
        self._demoted: deque[object] = deque(maxlen=DEMOTED_ADDRESSES_MAX)

    def demote(self, address: object) -> None:
        """Try this address last from now on; one host name may resolve to several nodes."""
        self._demoted.append(address)

    def addresses(self, host: str, port: int, timeout_s: float) -> list[Address]:
        """Return the addresses of a host; the most recently demoted address comes last.

        Raises:
            TimeoutError: The resolver did not respond in time.
            OSError: There is no such name.

        """
        try:
            # A numeric address needs no lookup.
            return _getaddrinfo(host, port, socket.AI_NUMERICHOST)
        except socket.gaierror:
            lookup = self._lookup(host, port)
        if not lookup.is_done.wait(timeout_s):
            raise TimeoutError(f"the lookup of the name {host} timed out")
        if lookup.error is not None:
            raise type(lookup.error)(*lookup.error.args)
        ranks = {address: rank for rank, address in enumerate(self._demoted.copy())}
        return sorted(lookup.found, key=lambda found: ranks.get(found[4][:2], -1))

    def _lookup(self, host: str, port: int) -> _Lookup:
        key = (host, port)
        with self._guard:
            lookup = self._lookups.get(key)
            if lookup is not None:
                return lookup
            lookup = self._lookups[key] = _Lookup()
        try:
            thread = threading.Thread(
                target=self._run, args=(key, lookup), name="gorilla-names", daemon=True
            )
            thread.start()
        except BaseException:
            self._forget(key)
            raise
        return lookup

    def _run(self, key: tuple[str, int], lookup: _Lookup) -> None:
        try:
            lookup.found = _getaddrinfo(*key)
        except OSError as error:
            lookup.error = error
        except UnicodeError as error:
            lookup.error = socket.gaierror(socket.EAI_NONAME, f"{error}")
        finally:
            self._forget(key)
            lookup.is_done.set()

    def _forget(self, key: tuple[str, int]) -> None:
        with self._guard:
            self._lookups.pop(key, None)


def connect(
    resolver: Resolver, host: str, port: int, options: Sequence[SocketOption], timeout_s: float
) -> socket.socket:
    """Connect to a host, at the first of its addresses that accepts the connection.

    Raises:
        OSError: No address accepted the connection in time.

    """
    until_s = clock.now_s() + timeout_s
    addresses = resolver.addresses(host, port, timeout_s)
    failure: OSError = socket.gaierror(socket.EAI_NONAME, "the name has no address")
    for number, address in enumerate(addresses):
        left_s = (until_s - clock.now_s()) / (len(addresses) - number)
        try:
            return _connect_to(address, options, max(CONNECT_TIMEOUT_S_MIN, left_s))
        except OSError as error:
            failure = error
    raise failure


def _connect_to(
    address: Address, options: Sequence[SocketOption], timeout_s: float
) -> socket.socket:
    family, kind, protocol, _, place = address
    made = socket.socket(family, kind, protocol)
    try:
        for option in options:
            made.setsockopt(*option)
        made.settimeout(timeout_s)
        made.connect(place)
    except BaseException:
        made.close()
        raise
    return made


def _getaddrinfo(host: str, port: int, flags: int = 0) -> list[Address]:
    # Pass a numeric host as bytes: a string would load the IDNA codec. Skip any address that the
    # resolver can't format as text, since it can't be connected to.
    name = host.encode() if flags else host
    found = socket.getaddrinfo(name, port, type=socket.SOCK_STREAM, flags=flags)
    return [address for address in found if isinstance(address[4][0], str)]  # type: ignore[misc]


keep_old_names(__name__)
