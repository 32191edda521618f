"""Looks up host names and connects to one of their addresses, both with a deadline.

The system's resolver has no deadline: without a network, it may take half a minute, and an
extension of a lock can't wait for that. So in a DNS outage, extensions and releases use the name's
last addresses. An acquire never does: another cluster would grant the lock a second time.
"""

import socket
import threading
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from gorilla import keep_old_names
from gorilla.client.core import clock
from gorilla.client.transports.latches import Latch

CONNECT_TIMEOUT_S_MIN: Final = 0.001
DEMOTED_ADDRESSES_MAX: Final = 64
"""Maximum number of failed addresses that are remembered."""
REMEMBERED_NAMES_MAX: Final = 1024
"""Maximum number of names whose last addresses are remembered."""

FALLBACK_DELAY_S: Final = 0.5
FALLBACK_DELAY_FRACTION_MAX: Final = 1 / 3
"""How long a lookup may take before the last addresses are used: in seconds since its start, and as
a fraction of the time that is left to connect."""

_NO_SUCH_NAME_ERRNOS: Final = (socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME))

Address = tuple[
    socket.AddressFamily, socket.SocketKind, int, str, tuple[str, int] | tuple[str, int, int, int]
]
SocketOption = tuple[int, int, int | bytes]

_last_addresses: Final[dict[tuple[str, int], list[Address]]] = {}
"""The result of each name's last successful lookup. All clients of the process share it, because a
late release may use other connections than its acquire did."""


class Fallback:
    """Lets one new connection use a name's last addresses if the lookup fails or is slow.

    Attributes:
        is_used: Whether that happened. Another cluster may have those addresses by now, so the
            connection must then carry no other request.

    """

    is_used = False


class Lookup:
    """One DNS lookup and its result; any number of threads and tasks may wait for it.

    Attributes:
        listeners: Called in the lookup's thread when it is done.

    """

    def __init__(self, host: str, port: int) -> None:
        self.key = (host, port)
        self.is_done = Latch()
        self.listeners: set[Callable[[], None]] = set()
        self.found: list[Address] = []
        self.error: OSError | None = None
        self._started_s = clock.now_s()

    def wait_s(self, timeout_s: float, fallback: Fallback | None) -> float:
        """Return how long to wait for the result; a fallback needs time to connect afterwards."""
        if fallback is None or self.key not in _last_addresses:
            return timeout_s
        left_s = self._started_s + FALLBACK_DELAY_S - clock.now_s()
        return max(0.0, min(left_s, timeout_s * FALLBACK_DELAY_FRACTION_MAX))

    def run(self) -> None:
        """Ask the system's resolver, and update the name's last addresses."""
        try:
            self.found = _last_addresses[self.key] = _getaddrinfo(*self.key)
        except OSError as error:
            self.error = error
            if isinstance(error, socket.gaierror) and error.errno in _NO_SUCH_NAME_ERRNOS:
                _last_addresses.pop(self.key, None)
        except UnicodeError as error:
            self.error = socket.gaierror(socket.EAI_NONAME, f"{error}")
        for oldest in list(_last_addresses)[:-REMEMBERED_NAMES_MAX]:
            _last_addresses.pop(oldest, None)


class Resolver:
    """Resolves host names with a timeout; concurrent lookups of one name share a query.

    Each lookup has a thread of its own, so it never queues behind the program's work.
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._lookups: dict[tuple[str, int], Lookup] = {}
        self._demoted: deque[object] = deque(maxlen=DEMOTED_ADDRESSES_MAX)

    def demote(self, address: object) -> None:
        """Try this address last from now on; one host name may resolve to several nodes."""
        self._demoted.append(address)

    def addresses(
        self, host: str, port: int, timeout_s: float, fallback: Fallback | None = None
    ) -> list[Address]:
        """Look up a host, and return what :meth:`choose_addresses` does."""
        try:
            # A numeric address needs no lookup.
            return _getaddrinfo(host, port, socket.AI_NUMERICHOST)
        except socket.gaierror:
            lookup = self.start_lookup(host, port)
        lookup.is_done.wait(lookup.wait_s(timeout_s, fallback))
        return self.choose_addresses(lookup, fallback)

    def choose_addresses(self, lookup: Lookup, fallback: Fallback | None) -> list[Address]:
        """Return the addresses after the wait for a lookup; the last demoted address comes last.

        Raises:
            TimeoutError: The resolver did not respond in time.
            OSError: There is no such name, or the lookup failed.

        """
        is_done = lookup.is_done.is_set()
        if is_done and lookup.error is None:
            found = lookup.found
        elif fallback is not None and (found := _last_addresses.get(lookup.key, [])):
            fallback.is_used = True
        elif lookup.error is not None:
            raise type(lookup.error)(*lookup.error.args)
        else:
            raise TimeoutError(f"the lookup of the name {lookup.key[0]} timed out")
        ranks = {address: rank for rank, address in enumerate(self._demoted.copy())}
        return sorted(found, key=lambda address: ranks.get(address[4][:2], -1))

    def start_lookup(self, host: str, port: int) -> Lookup:
        """Return the pending lookup of a host, or else start a lookup."""
        key = (host, port)
        with self._mutex:
            lookup = self._lookups.get(key)
            if lookup is not None:
                return lookup
            lookup = self._lookups[key] = Lookup(host, port)
        try:
            thread = threading.Thread(
                target=self._run, args=(lookup,), name="gorilla-names", daemon=True
            )
            thread.start()
        except RuntimeError as error:  # the thread limit is reached, or the program is ending
            lookup.error = OSError(f"its host name can't be looked up: {error}")
            self._finish(lookup)
        except BaseException:
            self._forget(key)
            raise
        return lookup

    def _run(self, lookup: Lookup) -> None:
        try:
            lookup.run()
        finally:
            self._finish(lookup)

    def _finish(self, lookup: Lookup) -> None:
        self._forget(lookup.key)
        lookup.is_done.set()
        for listener in lookup.listeners.copy():
            listener()

    def _forget(self, key: tuple[str, int]) -> None:
        with self._mutex:
            self._lookups.pop(key, None)


def connect(
    resolver: Resolver,
    host: str,
    port: int,
    options: Sequence[SocketOption],
    timeout_s: float,
    fallback: Fallback | None = None,
) -> socket.socket:
    """Connect to a host, at the first of its addresses that accepts the connection.

    Raises:
        OSError: No address accepted the connection in time.

    """
    until_s = clock.now_s() + timeout_s
    addresses = resolver.addresses(host, port, timeout_s, fallback)
    failure: OSError = socket.gaierror(socket.EAI_NONAME, "the name has no address")
    for number, address in enumerate(addresses):
        left_s = (until_s - clock.now_s()) / (len(addresses) - number)
        try:
            return _connect_to(address, options, max(CONNECT_TIMEOUT_S_MIN, left_s))
        except OSError as error:
            failure = error
            if isinstance(error, TimeoutError):
                resolver.demote(address[4][:2])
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
