"""The common base of ``Client`` and ``AsyncClient``."""

from typing import TYPE_CHECKING, Generic, NoReturn, TypeVar

from typing_extensions import override

from gorilla.client.core.owners import Owners
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Connect, Runtimes, Transport
from gorilla.client.settings import ClientSettings

if TYPE_CHECKING:
    from gorilla.client.core.hold import Registered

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
