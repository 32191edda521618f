"""The base class of the ``Lock`` and ``Session`` objects of both clients."""

from abc import abstractmethod
from typing import Any, Generic, NoReturn, TypeVar

from msgspec import Struct, field
from typing_extensions import override

from gorilla.client.core.acquire import PendingAcquisition
from gorilla.client.core.blocks import AcquiredVia, HoldTable, WithBlock
from gorilla.client.core.hold import HoldBase, HoldRegistry
from gorilla.client.core.owners import OwnerNameGenerator
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import RuntimeProvider
from gorilla.client.errors import ForkedError

H = TypeVar("H", bound=HoldBase)


class RuntimeBinding(Struct, Generic[H], eq=False):
    """The state of a lock or session object in one runtime (process and event loop).

    Attributes:
        earlier: The object's holds that were still active in earlier runtimes.
        is_inherited: Whether any of those holds belongs to a parent process.
        successors: The binding that replaces this one, keyed by the registry of its runtime.

    """

    requester: Requester
    owners: OwnerNameGenerator
    registry: HoldRegistry
    table: HoldTable[H]
    earlier: list[H] = field(default_factory=list)
    is_inherited: bool = False
    successors: "dict[HoldRegistry, RuntimeBinding[H]]" = field(default_factory=dict)

    def abort(self, acquisition: PendingAcquisition, error: BaseException) -> None:
        if acquisition.held is not None:
            self.table.remove(acquisition.held)
        acquisition.abort(error)

    def pop_entered(self, error: BaseException | None) -> list[H]:
        """Return the holds to release when ``__exit__`` is called explicitly.

        Raises:
            RuntimeError: It is ambiguous which block is exiting. If ``error`` ended the block, a
                note is added to ``error`` instead.

        """
        try:
            return self.table.pop_entered(self.owners.caller().number)
        except RuntimeError as unclear:
            if error is None and self.is_inherited:
                raise ForkedError from None
            if error is None:
                raise
            error.add_note(f"{unclear}")
            return []


class HoldContextManagerBase(Generic[H]):
    """Base of lock and session objects; ``with`` blocks may enter one object concurrently."""

    def __init__(
        self,
        requester: Requester,
        owners: OwnerNameGenerator,
        registry: HoldRegistry,
        runtimes: RuntimeProvider[Any] | None,
        *,
        is_exclusive: bool,
    ) -> None:
        """Bind to the current runtime; without ``runtimes`` (in a session), bind permanently."""
        self._runtimes = runtimes
        self._is_exclusive = is_exclusive
        table: HoldTable[H] = HoldTable(is_exclusive=is_exclusive)
        self._binding = RuntimeBinding(requester, owners, registry, table)

    def _current_binding(self) -> RuntimeBinding[H]:
        """Return the object's state (``RuntimeBinding``) for the current process and event loop."""
        last = self._binding
        runtime = None if self._runtimes is None else self._runtimes.current()
        if runtime is None or runtime.registry is last.registry:
            return last
        registry = runtime.registry
        table: HoldTable[H] = HoldTable(is_exclusive=self._is_exclusive)
        earlier = [
            held for held in (*last.earlier, *last.table.holds()) if not held._is_lost_or_released
        ]
        is_inherited = bool(earlier) and (last.is_inherited or last.registry.is_forked)
        made = RuntimeBinding(
            runtime.requester, registry.owners, registry, table, earlier, is_inherited
        )
        # ``setdefault`` lets threads agree without a mutex, which a fork could leave locked.
        self._binding = last.successors.setdefault(registry, made)
        return self._binding

    @abstractmethod
    async def _acquire_and_register(self, acquisition: PendingAcquisition) -> H:
        """Acquire and return the hold, keeping ``acquisition`` able to undo every step."""

    def _record_entered_hold(
        self, table: HoldTable[H], block: WithBlock[H] | None, frame: int, actor: int, held: H
    ) -> None:
        """Record the hold of ``block``, which is None if ``__enter__`` was called explicitly."""
        if block is None:
            table.add(actor, AcquiredVia.ENTER, held)
        else:
            held._frame = frame
            block.enter(table, actor, held)

    @override
    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"a {type(self).__name__} can't be pickled or copied: create one from a client "
            "where it is used"
        )
