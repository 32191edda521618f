"""The common part of locks and sessions, on both faces: the blocks that hold them."""

from typing import Any, Generic, NoReturn, Self, TypeVar

from typing_extensions import override

from gorilla.client.core.blocks import Block
from gorilla.client.core.entered_blocks import Entered
from gorilla.client.core.handover import Beginning
from gorilla.client.core.hold import HoldBase, Registered
from gorilla.client.core.owners import Owners
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtime, Runtimes
from gorilla.client.errors import ForkedError

H = TypeVar("H", bound=HoldBase)


class HolderBase(Generic[H]):
    """Something that blocks can hold, repeatedly, and several at once.

    It belongs to one runtime of its client. In a later one, a new object acts for it.
    """

    _requester: Requester
    _owners: Owners
    _registered: Registered
    _runtimes: Runtimes[Any] | None = None

    def _have_blocks(self, *, is_exclusive: bool) -> None:
        """Begin with no block; ``is_exclusive`` says whether only one at a time can hold it."""
        self._blocks: set[Block[H]] = set()
        self._entered: Entered[H] = Entered(is_exclusive=is_exclusive)
        self._successors: dict[Registered, Self] = {}
        self._inherited: list[H] = []
        """What the parent process held through this object."""

    def _here(self) -> Self:
        """Return the object that acts for this one in this process and event loop."""
        runtime = None if self._runtimes is None else self._runtimes.current()
        if runtime is None or runtime.registered is self._registered:
            return self
        successors = self._successors
        if (known := successors.get(runtime.registered)) is not None:
            return known
        earlier = [one for one in list(successors) if one is not runtime.registered]
        made = self._anew(runtime)
        for one in (self, *(successors.pop(key, self) for key in earlier)):
            if one._registered.is_forked:  # noqa: SLF001 - its own kind
                made._inherited += [held for held in one._all() if not held.is_over]  # noqa: SLF001
        return successors.setdefault(runtime.registered, made)

    def _anew(self, runtime: Runtime[Any]) -> Self:
        """Return the same request in ``runtime``, with nothing held."""
        raise AssertionError(f"{runtime} is for a kind of this")

    def _all(self) -> list[H]:
        """Return its holds. It takes no lock, which a fork could have left locked."""
        blocks = [held for block in list(self._blocks) if (held := block.held) is not None]
        return [*blocks, *self._entered.all()]

    async def _begin(self, begun: Beginning[H]) -> H:
        """Acquire it, and return the hold; ``begun`` knows at any time how to undo it."""
        raise AssertionError(f"{begun} is for a kind of this")

    def _enter(self, block: Block[H] | None, frame: int, actor: str, held: H) -> None:
        """Note what ``block`` holds; None: ``__enter__`` was called by name."""
        held.actor = actor
        if block is None:
            self._entered.push(actor, held)
        else:
            held.frame = frame
            block.enter(self._blocks, held)

    def _ended(self, actor: str, error: BaseException | None) -> list[H]:
        """Return the holds to release when ``actor`` calls ``__exit__`` by name.

        Raises:
            RuntimeError: It is unclear which. If ``error`` ended the block, it gets a note instead.

        """
        try:
            return self._entered.pop(actor)
        except RuntimeError as unknown:
            if error is None and self._inherited:
                raise ForkedError from None
            if error is None:
                raise
            error.add_note(f"{unknown}")
            return []

    def _failed(self, begun: Beginning[H], error: BaseException) -> None:
        """Give up what ``begun`` may have been granted."""
        if begun.held is not None:
            self._entered.remove(begun.held)
        begun.failed(error)

    @override
    def __reduce__(self) -> NoReturn:
        """Refuse to be copied."""
        raise TypeError(
            f"a {type(self).__name__} can't be pickled or copied: create one from a client "
            "where it is used"
        )
