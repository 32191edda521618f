"""What a client has in one process and event loop. In the next one, it begins anew.

The earlier runtime is replaced, never repaired: holds, streams and calls under way keep it, so they
raise. They can neither go on under the parent's owner nor release what the parent holds.
"""

import os
import random
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, NoReturn, Protocol, TypeVar

from typing_extensions import override

from gorilla.client.core.cleanup import Cleanup
from gorilla.client.core.owners import Owners, Registry
from gorilla.client.core.ports import Io
from gorilla.client.core.retry import Endpoints, Requester
from gorilla.client.settings import ClientSettings, own_name

if TYPE_CHECKING:
    from gorilla.client.calls import Call
    from gorilla.client.core.hold import Registered


class Transport(Protocol):
    """The connections of a client."""

    @property
    def is_outdated(self) -> bool:
        """Whether it is open, but belongs to another process or to an event loop that is closed."""


T = TypeVar("T", bound=Transport)
V = TypeVar("V")

Connect = Callable[[ClientSettings], tuple[T, Io, Cleanup]]
"""Returns a new transport, the :class:`Io` over it, and what clears up after interrupted calls."""


class Runtime(Generic[T]):
    """The connections, owners and holds of a client."""

    def __init__(self, settings: ClientSettings, connect: Connect[T], name: str) -> None:
        """Begin with nothing; ``name`` is the first part of its owners."""
        self.transport, io, errands = connect(settings)
        endpoints = Endpoints(settings.endpoints, random.Random(os.urandom(16)))  # noqa: S311
        self.requester = Requester(io, endpoints, settings)
        self.owners = Owners(name)
        self.registered: Registered = Registry(errands)
        self.successors: dict[int, Runtime[T]] = {}
        """The runtime that replaces it, by process."""


class Runtimes(Generic[T]):
    """The runtimes of one client, one after the other."""

    def __init__(self, settings: ClientSettings, connect: Connect[T]) -> None:
        """Make the first one."""
        self._settings = settings
        self._connect = connect
        self._is_named = settings.name != own_name()
        self._last = self._made()
        self._inherited: list[Runtime[T]] = []

    def current(self) -> Runtime[T]:
        """Return the runtime of this process and event loop."""
        last = self._last
        while last.transport.is_outdated:
            if last.registered.is_forked:
                # If it were collected, it would take its sockets out of the parent's event loop.
                self._inherited.append(last)
            # Threads agree without a lock, which a fork could leave locked.
            last = self._last = last.successors.setdefault(os.getpid(), self._made())
        return last

    async def value(self, call: "Call[V]", endpoint: str | None = None) -> V:
        """Return the decoded answer; as :meth:`Requester.value`."""
        return await self.current().requester.value(call, endpoint)

    def _made(self) -> Runtime[T]:
        name = self._settings.name if self._is_named else own_name()
        return Runtime(self._settings, self._connect, name)


T = TypeVar("T", bound=Transport)


class ClientBase(Generic[T]):
    """The common part of both faces of a client."""

    def __init__(self, settings: ClientSettings, connect: Connect[T]) -> None:
        """Ask as ``settings`` say, through what ``connect`` makes in each process and loop."""
        self._settings = settings
        self._runtimes = Runtimes(settings, connect)

    @property
    def _io(self) -> T:
        return self._runtimes.current().transport

    @property
    def _requester(self) -> Requester:
        return self._runtimes.current().requester

    @property
    def _owners(self) -> Owners:
        return self._runtimes.current().owners

    @property
    def _registered(self) -> "Registered":
        return self._runtimes.current().registered

    @property
    def settings(self) -> ClientSettings:
        """The settings of the client."""
        return self._settings

    @override
    def __repr__(self) -> str:
        """Show its endpoints."""
        return f"<{type(self).__name__} of {', '.join(self._settings.endpoints)}>"

    @override
    def __reduce__(self) -> NoReturn:
        """Refuse to be copied: connections and locks belong to one process."""
        kind = type(self).__name__
        raise TypeError(
            f"a {kind} can't be pickled or copied: pass its settings instead, and create "
            f"{kind}(settings=...) from them"
        )
