"""Tells which ``with`` block ends, whatever thread or task runs its end.

A ``with`` statement loads ``__exit__`` before it calls ``__enter__``, and at its end it calls what
it has loaded. So every block gets an ``__exit__`` of its own here, which knows what the block
holds. The thread does not tell them apart: a framework may run the two halves of a generator with
such a block in two threads.

When a statement is over, its ``__exit__`` is dropped, whether it was called or not: an exception
from a signal handler may come before its first line. So what the block holds is released in any
case.
"""

import threading
import weakref
from collections.abc import Callable
from functools import partial, update_wrapper
from types import TracebackType
from typing import Any, Final, Generic, NoReturn, Self, TypeVar, cast
from weakref import ref

from typing_extensions import override

from gorilla.client.core.acquire import Beginning
from gorilla.client.core.hold import HoldBase, Registered, log
from gorilla.client.core.owners import Owners
from gorilla.client.core.retry import Requester
from gorilla.client.core.runtime import Runtime, Runtimes
from gorilla.client.errors import ForkedError

H = TypeVar("H", bound=HoldBase)
R = TypeVar("R")

Leave = Callable[[Any, type[BaseException] | None, BaseException | None, TracebackType | None], R]
LeaveBlock = Callable[
    [Any, "Block[Any]", type[BaseException] | None, BaseException | None, TracebackType | None], R
]

_loaded = threading.local()
"""The ``__exit__`` that this thread loaded last."""


class Block(Generic[H]):
    """One block and its hold.

    Attributes:
        thing: The object that was entered; None: not known yet.
        held: What the block holds; None: nothing yet, or it is being released.
        among: The running blocks of the same object.

    """

    __slots__ = ("_watch", "among", "held", "thing")

    def __init__(self, thing: object) -> None:
        """Begin with nothing."""
        self.thing = thing
        self.held: H | None = None
        self.among: set[Block[H]] | None = None
        self._watch: ref[Any] | None = None

    def watch(self, end: object) -> None:
        """End the block when ``end`` is dropped, if not before: after that, nothing else can."""
        self._watch = ref(end, lambda _end: self.leave())

    def enter(self, among: "set[Block[H]]", held: H) -> None:
        """Begin the block with its hold."""
        self.among, self.held = among, held
        among.add(self)

    def leave(self) -> None:
        """End the block, and release what it still holds."""
        held, self.held = self.held, None
        self._watch = None
        if self.among is not None:
            self.among.discard(self)
        if held is not None:
            held.forsake()


class _Leaving(Generic[R]):
    """Gives every block an ``__exit__`` of its own."""

    def __init__(self, method: LeaveBlock[R]) -> None:
        self._method = method
        update_wrapper(cast("Any", self), method)

    def __get__(self, thing: object, kind: type | None = None) -> Callable[..., R]:
        block: Block[Any] = Block(thing)
        end: partial[R]
        if thing is None:
            # An ``ExitStack`` loads it from the class, and may be dropped while the block goes on.
            end = partial(_leave_loose, self._method, block)
        else:
            end = partial(self._method, thing, block)
            block.watch(end)
        _loaded.end = ref(end)
        return end

    @override
    def __repr__(self) -> str:
        return f"<the end of a block, {self._method!r}>"


def _leave_loose(method: LeaveBlock[R], block: Block[Any], thing: object, *error: Any) -> R:  # noqa: ANN401
    return method(thing, block, *error)


def leaves_block(method: LeaveBlock[R]) -> Leave[R]:
    """Let ``method`` be the ``__exit__`` of a class, and be given its block too."""
    return cast("Leave[R]", _Leaving(method))


def entered_block(thing: object) -> tuple[Block[Any] | None, bool]:
    """Return the block that is entering ``thing``, and whether it is a ``with`` statement's.

    There is none if ``__enter__`` was called by name.
    """
    loaded: ref[partial[Any]] | None = getattr(_loaded, "end", None)
    end = None if loaded is None else loaded()
    if end is None:
        return None, False
    _loaded.end = None
    block: Block[Any] = end.args[1]
    if block.held is not None or (block.thing is not None and block.thing is not thing):
        return None, False
    return block, block.thing is thing


# Holds acquired through a lock without a ``with`` block, for ``lock.release()`` and the like.
#
# Finds the block that ends when ``__enter__`` and ``__exit__`` are called by name.
# keeps it alive for them. Once a program uses the result (its fencing token, say), it must keep it
# itself: a hold that it then forgets is no longer extended, and expires.

H = TypeVar("H", bound=HoldBase)

ACTORS_LEAST: Final = 64
"""With more threads or tasks than this, entries whose holds are over are removed."""


class Acquired(Generic[H]):
    """Holds that threads or tasks have acquired and not yet released."""

    def __init__(self) -> None:
        """Begin with nothing."""
        self._guard = threading.Lock()
        self._given: dict[str, list[weakref.ref[H]]] = {}
        self._full = ACTORS_LEAST
        self._kept: set[object] = set()
        """Holds that the program has not used yet; this set keeps them alive."""

    def push(self, actor: str, held: H) -> None:
        """Note that ``actor`` was given ``held``."""
        held.kept_in = weakref.ref(self._kept)
        self._kept.add(held)
        with self._guard:
            self._given[actor] = [*self._going_on(actor), weakref.ref(held)]
            if len(self._given) > self._full:
                # Drop the threads and tasks that have released their holds in other ways.
                going_on = {who: self._going_on(who) for who in self._given}
                self._given = {who: some for who, some in going_on.items() if some}
                self._full = max(ACTORS_LEAST, 2 * len(self._given))

    def last(self, actor: str) -> H | None:
        """Return what ``actor`` was given last, and has not released."""
        with self._guard:
            for one in reversed(self._given.get(actor, [])):
                held = one()
                if held is not None and (held.lost is not None or not held.is_over):
                    return held
        return None

    def remove(self, actor: str, held: H) -> None:
        """Forget ``held``."""
        with self._guard:
            left = [one for one in self._given.get(actor, []) if one() is not held]
            if left:
                self._given[actor] = left
            else:
                self._given.pop(actor, None)
        self._kept.discard(held)

    def all(self) -> list[H]:
        """Return all holds."""
        return [held for given in self._given.copy().values() for one in given if (held := one())]

    def _going_on(self, actor: str) -> list[weakref.ref[H]]:
        """Return what ``actor`` still holds, and stop keeping the rest alive."""
        going_on = []
        for one in self._given.get(actor, []):
            held = one()
            if held is None:
                continue
            if held.is_over:
                self._kept.discard(held)
            else:
                going_on.append(one)
        return going_on


# Finds the block that ends when ``__enter__`` and ``__exit__`` are called by name.
#
# The end of a ``with`` statement knows its own block (``gorilla.client.core.blocks``). A call of
# ``__exit__`` by name names only the object, not the block.

H = TypeVar("H", bound=HoldBase)

_REMEDY: Final = (
    "use one object for each block, or keep the result of acquire() and call its release()"
)


class Entered(Generic[H]):
    """Blocks that were entered by name, and what each of them holds.

    A block may be left by another thread or task than entered it: a framework may run the two
    halves of a generator wherever there is room. If it is unclear which block has ended, all stay
    held until as many have ended as were entered: no block may lose the lock that it works under.
    """

    def __init__(self, *, is_exclusive: bool) -> None:
        """Begin with no block.

        Args:
            is_exclusive: Whether only one block at a time can hold the lock: then only the last one
                that was granted it has something to lose.

        """
        self._is_exclusive = is_exclusive
        self._guard = threading.Lock()
        self._blocks: list[tuple[str, H]] = []
        self._untold = 0
        """Number of blocks that have ended, but could not be told from others."""

    def push(self, actor: str, held: H) -> None:
        """Note that ``actor`` has entered a block."""
        with self._guard:
            self._blocks.append((actor, held))

    def pop(self, actor: str) -> list[H]:
        """Return the holds to release when ``actor`` leaves a block.

        Raises:
            RuntimeError: No block runs, or it is unclear which one ends; nothing is released.

        """
        with self._guard:
            if not self._blocks:
                raise RuntimeError(
                    "this object has no open block that was entered by calling __enter__()"
                )
            number = self._number(actor)
            if number is None:
                self._untold += 1
            ended = [] if number is None else [self._blocks.pop(number)[1]]
            if self._untold >= len(self._blocks):
                ended += [held for _, held in self._blocks]
                self._blocks.clear()
                self._untold = 0
            if ended:
                return ended
            left = len(self._blocks)
        message = (
            f"{left} blocks of one object were entered by calling __enter__(), and it is unclear "
            f"which of them ends here: their locks stay held until all have ended; {_REMEDY}"
        )
        log.error("%s", message)
        raise RuntimeError(message)

    def _number(self, actor: str) -> int | None:
        """Return the number of the block that ``actor`` leaves; None: that is unclear."""
        last = len(self._blocks) - 1
        if last == 0:
            return 0
        own = [number for number, (who, _) in enumerate(self._blocks) if who == actor]
        # The same thread may have entered the last block, and be ending an earlier one here.
        if not own or (self._is_exclusive and own[-1] == last):
            return None
        return own[-1]

    def remove(self, held: H) -> None:
        """Forget ``held``, if it is there: its beginning, or its end, was interrupted."""
        with self._guard:
            self._blocks = [block for block in self._blocks if block[1] is not held]

    def all(self) -> list[H]:
        """Return what they hold."""
        return [held for _, held in self._blocks.copy()]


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
