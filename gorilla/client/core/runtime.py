"""A client's state for one process and event loop; a fork or a new loop gets a new runtime.

The earlier runtime is replaced, never repaired: existing holds, streams and calls in flight keep
using it, so they raise. They can neither continue under the parent's owner name nor release the
parent's locks.
"""

import os
import random
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractContextManager, asynccontextmanager, nullcontext
from typing import Generic, NoReturn, Protocol, TypeVar

from typing_extensions import override

from gorilla.client.calls import Call
from gorilla.client.core.cleanup import CleanupRunner
from gorilla.client.core.hold import HoldRegistry
from gorilla.client.core.keeper import LeaseKeeper
from gorilla.client.core.owners import ActiveHoldRegistry, OwnerNameGenerator
from gorilla.client.core.ports import Io
from gorilla.client.core.retry import EndpointSelector, Requester
from gorilla.client.errors import ClosedError, make_type_error
from gorilla.client.settings import ClientSettings, default_client_name


class Transport(Protocol):
    """The connections of a client."""

    @property
    def is_outdated(self) -> bool:
        """Whether the transport is open, but belongs to another process or a closed event loop."""

    def close(self) -> Awaitable[None] | None:
        """Close all connections."""


T = TypeVar("T", bound=Transport)
V = TypeVar("V")

CallWrapper = Callable[[float], AbstractContextManager[object]]


class ClientRuntime(Generic[T]):
    """The connections, owner names and holds of a client in one process and event loop."""

    def __init__(
        self,
        settings: ClientSettings,
        transport: T,
        io: Io,
        watch: CallWrapper,
        owners: OwnerNameGenerator,
        make_keeper: Callable[[Requester], LeaseKeeper],
        cleanup: CleanupRunner,
    ) -> None:
        endpoints = EndpointSelector(settings.endpoints, random.Random(os.urandom(16)))  # noqa: S311
        self.transport = transport
        self.requester = Requester(io, endpoints, settings, watch)
        self.registry: HoldRegistry = ActiveHoldRegistry(
            owners, make_keeper(self.requester), cleanup
        )
        self.successors: dict[int, ClientRuntime[T]] = {}
        """The runtime that replaces this one, by process id."""
        self.late: ClientRuntime[T] | None = None
        """The runtime that releases share after this one was closed, while any is in flight."""
        self.late_users: set[object] = set()
        self.late_mutex = threading.Lock()


RuntimeFactory = Callable[[ClientSettings, str, CallWrapper], ClientRuntime[T]]
"""A factory for a runtime; it takes the settings, the prefix of owner names, and the client's
hook that wraps each call."""


class RuntimeProvider(Generic[T]):
    """Provides a client's current runtime; a fork or a closed event loop starts a new one."""

    def __init__(
        self, settings: ClientSettings, make: RuntimeFactory[T], watch: CallWrapper
    ) -> None:
        is_named = settings.name != default_client_name()
        self._make: Callable[[], ClientRuntime[T]] = lambda: make(
            settings, settings.name if is_named else default_client_name(), watch
        )
        self._last = self._make()
        self._inherited: list[ClientRuntime[T]] = []

    def current(self) -> ClientRuntime[T]:
        """Return the runtime of this process and event loop."""
        last = self._last
        while last.transport.is_outdated:
            if last.registry.is_forked:
                # Keep the old runtime alive: garbage-collecting it would unregister its sockets
                # from the parent's event loop.
                self._inherited.append(last)
            # ``setdefault`` lets threads agree without a mutex, which a fork could leave locked.
            last = self._last = last.successors.setdefault(os.getpid(), self._make())
        return last

    @asynccontextmanager
    async def reconnect(self) -> AsyncIterator[Requester]:
        """Provide a requester that works after ``close()``.

        Concurrent users share it: loading the certificates for each would outlast their deadlines.
        """
        closed, user = self._last, object()
        try:
            with closed.late_mutex:
                closed.late_users.add(user)
                try:
                    late = closed.late = closed.late or self._make()
                except ValueError as error:  # a file of the settings is gone
                    raise ClosedError from error
            yield late.requester
        finally:
            with closed.late_mutex:
                closed.late_users.discard(user)
                unused = None if closed.late_users else closed.late
                if unused is not None:
                    closed.late = None
            if unused is not None and (closing := unused.transport.close()) is not None:
                await closing

    async def value(self, call: Call[V], endpoint: str | None = None) -> V:
        """Send a call in the current runtime, and return the decoded response."""
        return await self.current().requester.value(call, endpoint)


class ClientBase(Generic[T]):
    """The base class of ``Client`` and ``AsyncClient``."""

    _watch: CallWrapper = nullcontext
    """For subclasses: takes a call's wait (seconds), and returns a context manager to wrap the
    call."""

    def __init__(self, settings: ClientSettings, make_runtime: RuntimeFactory[T]) -> None:
        if not isinstance(settings, ClientSettings):
            raise make_type_error("settings", "a ClientSettings", settings)
        self._settings = settings
        self._runtimes = RuntimeProvider(settings, make_runtime, self._watch)

    @property
    def _io(self) -> T:
        return self._runtimes.current().transport

    @property
    def _requester(self) -> Requester:
        return self._runtimes.current().requester

    @property
    def _registry(self) -> HoldRegistry:
        return self._runtimes.current().registry

    @property
    def settings(self) -> ClientSettings:
        """The settings of the client."""
        return self._settings

    @override
    def __repr__(self) -> str:
        return f"<{type(self).__name__} of {', '.join(self._settings.endpoints)}>"

    @override
    def __reduce__(self) -> NoReturn:
        """Raise ``TypeError``: connections and locks belong to one process."""
        kind = type(self).__name__
        raise TypeError(
            f"a {kind} can't be pickled or copied: pass its settings instead, and create "
            f"{kind}(settings=...) from them"
        )
