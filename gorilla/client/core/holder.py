"""The common part of the objects that acquire, on both faces: ``Lock`` and ``Session``."""

from abc import abstractmethod
from typing import Any, Generic, NoReturn, TypeVar

from msgspec import Struct, field
from typing_extensions import override

from gorilla.client.core.acquire import Acquisition
from gorilla.client.core.blocks import Block, HoldTable, Via
from gorilla.client.core.hold import HoldBase, HoldRegistry
from gorilla.client.core.owners import Owners
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtimes
from gorilla.client.errors import ForkedError

H = TypeVar("H", bound=HoldBase)


class Binding(Struct, Generic[H], eq=False):
    """What a holder has in one runtime of its client.

    Attributes:
        earlier: What it still held in earlier runtimes.
        is_inherited: Whether any of that is a parent process's.
        successors: The binding that replaces it, by the registry of its runtime.

    """

    requester: Requester
    owners: Owners
    registry: HoldRegistry
    table: HoldTable[H]
    earlier: list[H] = field(default_factory=list)
    is_inherited: bool = False
    successors: "dict[HoldRegistry, Binding[H]]" = field(default_factory=dict)

    def abort(self, acquisition: Acquisition, error: BaseException) -> None:
        if acquisition.held is not None:
            self.table.remove(acquisition.held)
        acquisition.abort(error)

    def pop_entered(self, error: BaseException | None) -> list[H]:
        """Return the holds to release when ``__exit__`` is called by name.

        Raises:
            RuntimeError: It is unclear which. If ``error`` ended the block, it gets a note instead.

        """
        try:
            return self.table.pop_entered(self.owners.current())
        except RuntimeError as unclear:
            if error is None and self.is_inherited:
                raise ForkedError from None
            if error is None:
                raise
            error.add_note(f"{unclear}")
            return []


class HolderBase(Generic[H]):
    """Something that blocks can hold, repeatedly, and several at once."""

    def __init__(
        self,
        requester: Requester,
        owners: Owners,
        registry: HoldRegistry,
        runtimes: Runtimes[Any] | None,
        *,
        is_exclusive: bool,
    ) -> None:
        """Without ``runtimes``, as in a session, it stays in the runtime that it was made in."""
        self._runtimes = runtimes
        self._is_exclusive = is_exclusive
        table: HoldTable[H] = HoldTable(is_exclusive=is_exclusive)
        self._binding = Binding(requester, owners, registry, table)

    def _bound(self) -> Binding[H]:
        """Return what it has in this process and event loop."""
        last = self._binding
        runtime = None if self._runtimes is None else self._runtimes.current()
        if runtime is None or runtime.registry is last.registry:
            return last
        registry = runtime.registry
        table: HoldTable[H] = HoldTable(is_exclusive=self._is_exclusive)
        earlier = [held for held in (*last.earlier, *last.table.holds()) if not held._is_over]
        is_inherited = bool(earlier) and (last.is_inherited or last.registry.is_forked)
        made = Binding(runtime.requester, registry.owners, registry, table, earlier, is_inherited)
        # Threads agree without a lock, which a fork could leave locked.
        self._binding = last.successors.setdefault(registry, made)
        return self._binding

    @abstractmethod
    async def _begin(self, acquisition: Acquisition) -> H:
        """Acquire it, and return the hold; ``acquisition`` knows at any time how to undo it."""

    def _enter(
        self, table: HoldTable[H], block: Block[H] | None, frame: int, actor: str, held: H
    ) -> None:
        """Note what ``block`` holds; None: ``__enter__`` was called by name."""
        if block is None:
            table.add(actor, Via.ENTER, held)
        else:
            held._frame = frame
            block.enter(table, actor, held)

    @override
    def __reduce__(self) -> NoReturn:
        raise TypeError(
            f"a {type(self).__name__} can't be pickled or copied: create one from a client "
            "where it is used"
        )
