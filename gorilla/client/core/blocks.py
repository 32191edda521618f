"""Tracks the holds of one lock or session object, and matches each ``with`` block to its hold.

A ``with`` statement loads ``__exit__`` before it calls ``__enter__``, and calls the loaded object
at its end. So every block gets its own ``__exit__`` here, which is bound to the block's hold. The
current thread can't identify the block: a framework may run the two halves of a generator with such
a block in different threads.

When a statement finishes, it drops its ``__exit__``, whether or not that was called: an exception
from a signal handler may arrive before the first line of ``__exit__``. Dropping it also releases
the block's hold.
"""

import enum
import inspect
import threading
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import aclosing, closing
from functools import partial, update_wrapper
from types import AsyncGeneratorType, CoroutineType, GeneratorType, TracebackType
from typing import Any, Final, Generic, NoReturn, TypeVar, cast
from weakref import ref

from msgspec import Struct

from gorilla import keep_old_names
from gorilla.client.core.hold import HoldBase
from gorilla.client.log import log

H = TypeVar("H", bound=HoldBase)
R = TypeVar("R")

HOLD_TABLE_PRUNE_THRESHOLD: Final = 64
"""Number of rows in a hold table above which lost holds are pruned for all threads and tasks, not
just for the caller."""

COLLECTED_ITEMS_MAX: Final = 1_000_000
"""Maximum number of items that a decorator collects from a wrapper's generator."""

_WRAPPERS_MAX: Final = 100
"""Maximum number of wrappers that are searched, because ``__wrapped__`` may form a cycle."""


class AcquiredVia(enum.Enum):
    """How a hold was acquired, which determines how it will be released."""

    WITH = enum.auto()
    """Acquired by a ``with`` statement, whose ``__exit__`` is bound to the hold."""
    ENTER = enum.auto()
    """Acquired by an explicit call of ``__enter__``; the matching ``__exit__`` receives only the
    lock object."""
    ACQUIRE = enum.auto()
    """Acquired by ``lock.acquire()``, to be released by ``lock.release()`` in the same thread or
    task."""


class _HoldEntry(Struct, Generic[H]):
    held: ref[H]
    actor: int
    """The number of the acquiring thread or task."""
    via: AcquiredVia


class HoldTable(Generic[H]):
    """The holds of one lock or session object, oldest first; a lost hold stays until released.

    The table keeps strong references to its holds, because programs written for ``threading.Lock``
    use ``if lock.acquire():`` and drop the result. Once a program uses that result, the program
    must keep a reference itself: a hold that is then garbage-collected is no longer extended, and
    expires.

    Only :meth:`pop_entered` takes a mutex, because the garbage collector removes rows, and a forked
    child reads them.
    """

    def __init__(self, *, is_exclusive: bool) -> None:
        """With ``is_exclusive``, only the most recently granted block can still hold the lock."""
        self._is_exclusive = is_exclusive
        self._rows: dict[int, _HoldEntry[H]] = {}
        self._pinned: set[object] = set()
        self._mutex = threading.Lock()
        self._unmatched = 0
        """Number of ``__exit__`` calls that could not be matched to a block."""

    def add(self, actor: int, via: AcquiredVia, held: H) -> None:
        if via is AcquiredVia.ACQUIRE:
            self._prune(actor)
            held._pinned_in = ref(self._pinned)
        self._pinned.add(held)
        self._rows.pop(id(held), None)  # a collected hold may have had the same id
        self._rows[id(held)] = _HoldEntry(ref(held), actor, via)

    def remove(self, held: HoldBase) -> None:
        self._rows.pop(id(held), None)
        self._pinned.discard(held)

    def holds(self, *via: AcquiredVia, actor: int | None = None) -> list[H]:
        """Return the holds, optionally only those of one thread or task, or acquired ``via``."""
        return [
            held
            for row in self._rows.copy().values()
            if actor in {None, row.actor} and (not via or row.via in via) and (held := row.held())
        ]

    def last_acquired(self, actor: int) -> H | None:
        """Return the latest unreleased hold that a thread or task got from ``acquire()``."""
        own = reversed(self.holds(AcquiredVia.ACQUIRE, actor=actor))
        return next(
            (held for held in own if held.lost or held._released_by or not held._needs_no_release),
            None,
        )

    def find_own(self, actor: int) -> H | None:
        """Return the hold of a thread or task, or None if it has no hold or that is ambiguous."""
        if (acquired := self.last_acquired(actor)) is not None:
            return acquired
        if blocks := self.holds(AcquiredVia.WITH, AcquiredVia.ENTER, actor=actor):
            return min(blocks, key=lambda held: held._is_lost_or_released)
        everything = self.holds()  # a block may be entered and exited in different threads
        return everything[0] if len(everything) == 1 else None

    def pop_entered(self, actor: int) -> list[H]:
        """Remove and return the holds to release when ``actor`` calls ``__exit__`` explicitly.

        If it is ambiguous which block has exited, all holds stay until as many blocks have exited
        as were entered: no block may lose the lock that it is working under.

        Raises:
            RuntimeError: No block is open, or it is ambiguous which block is exiting; nothing is
                released.

        """
        with self._mutex:
            entered, own = self.holds(AcquiredVia.ENTER), self.holds(AcquiredVia.ENTER, actor=actor)
            if not entered:
                raise RuntimeError(
                    "this object has no open block that was entered by calling __enter__()"
                )
            # This thread may have entered the newest block, and yet be exiting an earlier block
            # now.
            is_clear = own and not (self._is_exclusive and own[-1] is entered[-1])
            ended = entered if len(entered) == 1 else own[-1:] if is_clear else []
            self._unmatched += not ended
            if self._unmatched >= len(entered) - len(ended):
                ended = ended + [held for held in entered if held not in ended]
                self._unmatched = 0
            for held in ended:
                self.remove(held)
        if ended:
            return ended
        message = (
            f"{len(entered)} blocks of one object were entered by calling __enter__(), and it is "
            "unclear which of them ends here: their locks stay held until all have ended; use one "
            "object for each block, or keep the result of acquire() and call its release()"
        )
        log.error("%s", message)
        raise RuntimeError(message)

    def _prune(self, actor: int) -> None:
        """Remove holds from ``acquire()`` that ended by other means than ``lock.release()``."""
        is_large = len(self._rows) > HOLD_TABLE_PRUNE_THRESHOLD
        for key, row in self._rows.copy().items():
            held = row.held()
            if held is None:
                if self._rows.get(key) is row:
                    self._rows.pop(key, None)
            elif (
                row.via is AcquiredVia.ACQUIRE
                and (is_large or row.actor == actor)
                and held._is_lost_or_released
            ):
                self.remove(held)


class WithBlock(Generic[H]):
    """One ``with`` block, or one entry of an ``ExitStack``.

    Attributes:
        target: The lock or session object that was entered; None if not known yet.
        held: The block's hold; None before the acquire and after the exit.

    """

    __slots__ = ("_table", "_watch", "held", "target")

    def __init__(self, target: object) -> None:
        self.target = target
        self.held: H | None = None
        self._table: HoldTable[H] | None = None
        self._watch: ref[Any] | None = None

    def watch(self, end: object) -> None:
        """Leave the block once ``end``, the object that would exit it, is garbage-collected."""
        self._watch = ref(end, lambda _end: self.leave())

    def enter(self, table: HoldTable[H], actor: int, held: H) -> None:
        self._table, self.held = table, held
        table.add(actor, AcquiredVia.WITH, held)

    def leave(self) -> None:
        """Mark the block as exited, and release its hold if that is still held."""
        held, self.held = self.held, None
        self._watch = None
        if held is not None and self._table is not None:
            held._release_from_finalizer()
            self._table.remove(held)


ExitMethod = Callable[
    [Any, type[BaseException] | None, BaseException | None, TracebackType | None], R
]
BlockExitMethod = Callable[
    [Any, WithBlock[Any], type[BaseException] | None, BaseException | None, TracebackType | None], R
]

_last_loaded_exit = threading.local()
"""Per thread, a weak reference to the ``__exit__`` that was loaded last."""


class _ExitDescriptor(Generic[R]):
    """A descriptor that creates a separate ``__exit__`` for every block."""

    def __init__(self, method: BlockExitMethod[R]) -> None:
        self._method = method
        update_wrapper(cast("Any", self), method)

    def __get__(self, target: object, kind: type | None = None) -> Callable[..., R]:
        block: WithBlock[Any] = WithBlock(target)
        end: partial[R]
        if target is None:
            # An ``ExitStack`` loads ``__exit__`` from the class. The stack may be garbage-collected
            # while the block is still running, so its lifetime is not watched.
            end = partial(_exit_unbound, self._method, block)
        else:
            end = partial(self._method, target, block)
            block.watch(end)
        _last_loaded_exit.end = ref(end)
        return end


def _exit_unbound(
    method: BlockExitMethod[R],
    block: WithBlock[Any],
    target: object,
    *error: Any,  # noqa: ANN401
) -> R:
    return method(target, block, *error)


def bind_exit_per_block(method: BlockExitMethod[R]) -> ExitMethod[R]:
    """Wrap ``method`` as an ``__exit__`` that also receives the exiting :class:`WithBlock`."""
    return cast("ExitMethod[R]", _ExitDescriptor(method))


def find_entering_block(target: object) -> tuple[WithBlock[Any] | None, bool]:
    """Return the block that is entering ``target``, and whether it is a ``with`` statement.

    The block is None if ``__enter__`` was called explicitly.
    """
    loaded: ref[partial[Any]] | None = getattr(_last_loaded_exit, "end", None)
    end = None if loaded is None else loaded()
    if end is None:
        return None, False
    _last_loaded_exit.end = None
    block: WithBlock[Any] = end.args[1]
    if block.held is not None or (block.target is not None and block.target is not target):
        return None, False
    return block, block.target is target


def finish_work(function: object, result: R) -> R:
    """Return the result of a decorated function, with none of the function's work left unstarted.

    A wrapper may hide a coroutine or generator function, and only its result shows whether it has
    run that function's body. A generator of the wrapper's own does not show it, so its items are
    collected now, under the lock.

    Raises:
        TypeError: The work would begin only after the release.

    """
    # The context managers of ``contextlib`` run the generator that they have in ``gen``.
    work: Any = getattr(result, "gen", None) if type(result).__module__ == "contextlib" else result
    if not _may_be_unstarted_work(function, work):
        return result
    if type(work) is CoroutineType:
        work.close()  # or Python would also warn that it was never awaited
        _refuse_late_work(function, "put a lock of an AsyncClient directly above its 'async def'")
    if type(result) is not GeneratorType or _is_own_generator(function, work):
        _refuse_late_work(function)
    return cast("R", _collect_items(function, work))


async def finish_async_work(function: object, result: R) -> R:
    """Like :func:`finish_work`, but also collect a wrapper's asynchronous generator."""
    work: Any = result
    is_doubtful = type(work) is AsyncGeneratorType and _may_be_unstarted_work(function, work)
    if not is_doubtful or _is_own_generator(function, work):
        return finish_work(function, result)
    items: list[object] = []
    async with aclosing(work):
        async for item in work:
            _add_item(function, items, item)

    async def replay() -> AsyncIterator[object]:
        for item in items:
            yield item

    return cast("R", replay())


def _collect_items(function: object, work: Generator[object, None, object]) -> Iterator[object]:
    """Run a generator to its end, and return a generator with the same items and return value."""
    items: list[object] = []

    def replay(returned: object) -> Generator[object, None, object]:
        yield from items
        return returned

    with closing(work):
        try:
            while True:
                _add_item(function, items, next(work))
        except StopIteration as end:
            return replay(end.value)


def _add_item(function: object, items: list[object], item: object) -> None:
    if _may_be_unstarted_work(function, item):
        _refuse_late_work(function)
    if len(items) >= COLLECTED_ITEMS_MAX:
        raise TypeError(
            f"{function!r} returned a generator of more than {COLLECTED_ITEMS_MAX:,} items, too "
            "many to collect before the release: return a list, or hold the lock in its body"
        )
    items.append(item)


def _may_be_unstarted_work(function: object, work: Any) -> bool:  # noqa: ANN401  any result
    """Return whether ``work`` is unstarted, and ``function`` wraps a function of its kind."""
    kind = type(work)  # ``isinstance`` would evaluate a lazy object
    if kind is CoroutineType and inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
        is_kind: Callable[[Any], bool] = inspect.iscoroutinefunction
    elif kind is GeneratorType and inspect.getgeneratorstate(work) == inspect.GEN_CREATED:
        is_kind = inspect.isgeneratorfunction
    elif kind is AsyncGeneratorType and work.ag_frame and not getattr(work, "ag_suspended", False):
        is_kind = inspect.isasyncgenfunction
    else:
        return False
    return any(map(is_kind, _list_wrapped_functions(function)))


def _is_own_generator(function: object, work: object) -> bool:
    """Return whether ``work`` is the generator of a function that ``function`` wraps."""
    codes = [getattr(one, "__code__", None) for one in _list_wrapped_functions(function)]
    return any(getattr(work, name, False) in codes for name in ("gi_code", "ag_code"))


def _refuse_late_work(function: object, remedy: str = "hold the lock in its body") -> NoReturn:
    raise TypeError(f"the work of {function!r} would begin only after the release: {remedy}")


def _list_wrapped_functions(function: object) -> list[object]:
    """Return the functions that decorators, ``partial`` or an object hide in ``function``."""
    wrapped: list[object] = []
    while len(wrapped) < _WRAPPERS_MAX:
        method = type(function).__call__ if callable(function) else None
        inner: object = method if inspect.isfunction(method) else None
        inner = function.func if isinstance(function, partial) else inner
        function = getattr(function, "__wrapped__", inner)
        if function is None:
            break
        wrapped.append(function)
    return wrapped


keep_old_names(__name__)
