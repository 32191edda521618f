# Written by `make generate` from gorilla/client/_async/locks.py: change it there.
"""Locks, holds and ``with`` blocks of the client that blocks."""

import functools
import inspect
from collections.abc import Callable
from datetime import timedelta
from functools import partial
from typing import ParamSpec, TypeVar, cast

from msgspec import UNSET
from typing_extensions import Unpack, override

from gorilla.client._sync.bases import ExitBase, check_decorated
from gorilla.client.calls.options import ReleaseOptions
from gorilla.client.core.acquire import PendingAcquisition
from gorilla.client.core.blocks import AcquiredVia, find_entering_block, finish_work
from gorilla.client.core.hold import HeldGroupView, HeldLockView, HoldBase
from gorilla.client.core.holder import RuntimeBinding
from gorilla.client.core.lock import LockBase, raise_not_acquired_error
from gorilla.client.core.ports import run_now
from gorilla.client.errors import AlreadyDone
from gorilla.client.log import log
from gorilla.wire.bodies import LockBody

H = TypeVar("H", bound=HoldBase)
P = ParamSpec("P")
R = TypeVar("R")


class HoldContextManager(ExitBase[H]):
    """Base of locks and sessions: a context manager that acquires a hold on entry."""

    def _acquire_hold(
        self, binding: RuntimeBinding[H], record: Callable[[H], None], *, is_for_block: bool = False
    ) -> H:
        """Acquire the lock or open the session, pass the hold to ``record``, and return it.

        A call that is interrupted at any point leaves nothing held.
        """
        acquisition = PendingAcquisition(
            binding.requester, binding.registry, is_for_block=is_for_block
        )
        try:
            held = run_now(self._acquire_and_register(acquisition))
            record(held)
            held._mark_delivered_to_caller()
            return held  # noqa: TRY300 - an exception may come just here
        except BaseException as error:
            binding.abort(acquisition, error)
            raise

    def __enter__(self) -> H:
        """Acquire the lock, or open the session, for the duration of the block."""
        block, is_statement = find_entering_block(self)
        frame = id(inspect.currentframe().f_back) if is_statement else 0  # type: ignore[union-attr]
        binding = self._current_binding()
        actor = binding.owners.caller().number
        record = partial(self._record_entered_hold, binding.table, block, frame, actor)
        return self._acquire_hold(binding, record, is_for_block=True)


class HeldLock(HoldBase, HeldLockView):
    """A lock that this program holds, until you call :meth:`release` or leave its block."""

    def extend(self, timeout: float | timedelta | None = None) -> None:
        """Extend the lock now, in addition to the background extensions.

        Args:
            timeout: The new timeout in seconds, which all later extensions use too. None keeps the
                current timeout.

        Raises:
            LockLost: The lock is no longer held.
            GorillaError: The extension failed; the lock is still held until its lease expires.

        """
        run_now(self._extend_now(timeout))

    def save_checkpoint(self, value: object, *, resource: str | None = None) -> None:
        """Save a value with the lock, for this holder and later holders to read.

        Args:
            value: Any JSON value of at most 4 KiB; None removes the checkpoint.
            resource: For a group, the lock to save the checkpoint with; by default the group's
                first lock.

        Raises:
            LockLost: The lock is no longer held, and nothing was saved.
            OutcomeUnknown: The value may have been saved, or may still be saved later. Even then,
                it never overwrites a value that you save afterwards.
            GorillaError: The value was not saved.

        """
        run_now(self._save_checkpoint(value, resource))

    def release(self, *, checkpoint: object = UNSET, **options: Unpack[ReleaseOptions]) -> None:
        """Release the lock; after a successful release, a second call does nothing.

        If you use ``with``, the block releases the lock and reports the outcome of the work
        by itself. It reports ``failed`` if it raises an exception. It reports ``succeeded`` if it
        exits normally and the lock has a label (from ``once_for``, ``once_per`` or ``schedule``).

        Args:
            checkpoint: A value to save atomically with the release. If the cluster refuses to save
                the value, the lock is released anyway, but the work is not recorded as
                ``succeeded``.
            options: The outcome of the work; see :class:`ReleaseOptions`.

        Raises:
            ValueError: An argument is invalid; the lock is still held.
            LockLost: The lock was already lost. Or the end of its session or client has released
                it, so that the outcome or checkpoint can't be saved.
            GorillaError: The cluster did not confirm the release. You can call ``release`` again.
                The client repeats it too, unless other programs may share the hold.

        """
        try:
            if (invalid := self._set_outcome(options, checkpoint)) is None:
                run_now(self._release_hold())
        except BaseException as error:
            self._retry_interrupted_release(error)
            raise
        if invalid is not None:
            raise invalid

    def status(self) -> LockBody:
        """Fetch the current state of the lock from the cluster.

        Raises:
            LockLost: The lock is no longer held.

        """
        body = run_now(self._fetch_status())
        assert isinstance(body, LockBody)
        return body


class HeldGroup(HeldLock, HeldGroupView):
    """A group of locks that this program holds together: all of them or none."""


L = TypeVar("L", bound=HeldLock)


class Lock(LockBase[L], HoldContextManager[L]):
    """A lock to use as a context manager (``with``) or decorator, or with :meth:`acquire`.

    You can reuse the object, even in several threads at once. Each use acquires the lock
    separately.
    """

    def acquire(self) -> L:
        """Acquire the lock, waiting for as long as the ``wait`` option allows.

        The result is an object that represents the held lock. It is truthy, so
        ``if lock.acquire():`` works, and the client extends the lock until you call
        :meth:`release`.

        If you ignore the result, the lock object keeps a reference to it for you. Once you use the
        result, for example to read its ``fencing_token``, you must keep a reference yourself.
        Otherwise the result is garbage-collected, and the lock expires.

        Raises:
            LockHeld: Another owner holds the lock.
            WaitTimeout: The lock did not become free in time.
            Deadlock: Waiting would cause a deadlock.
            AlreadyDone: The work for the lock's label has already succeeded.
            Overdue: ``skip_overdue`` is set, and the schedule's next due time came before the lock
                was granted.
            AttemptsExhausted: The job has already run as often for this due time as ``attempts``
                allows, without a success.
            JobPaused: An operator has paused the job.
            AlreadyHeld: This thread already holds the lock. Locks are not reentrant. The error is
                raised if the call is inside the lock's ``with`` block, or if ``wait`` is 0.
            Unavailable: No node could serve the request; nothing was done.
            OutcomeUnknown: The lock may have been acquired; retrying is safe.

        """
        return self._acquire(self._caller_number())

    def _acquire(self, caller: int | None) -> L:
        binding = self._current_binding()
        actor = caller or binding.owners.caller().number
        return self._acquire_hold(binding, partial(binding.table.add, actor, AcquiredVia.ACQUIRE))

    def release(self) -> None:
        """Release the lock that this thread acquired by its latest :meth:`acquire` on this object.

        Raises:
            RuntimeError: There is nothing to release.
            LockLost: The lock was already lost.
            GorillaError: The cluster did not confirm the release. Call ``release`` again, or let
                the lock expire; without a ``timeout``, it lasts as long as its session.

        """
        return self._release(self._caller_number())

    def _release(self, caller: int | None) -> None:
        binding = self._current_binding()
        actor = caller or binding.owners.caller().number
        held = binding.table.last_acquired(actor) or raise_not_acquired_error(binding)
        try:
            held.release()
        finally:
            binding.table.remove(held)
            if held._extension.has_failed_release:
                binding.table.add(actor, AcquiredVia.ACQUIRE, held)  # so that the caller can retry

    def extend(self, timeout: float | timedelta | None = None) -> None:
        """Extend the lock that this thread holds through this object, like ``held.extend``.

        Raises:
            RuntimeError: There is nothing to extend.
            LockLost: The lock is no longer held.

        """
        return self._extend(self._caller_number(), timeout)

    def _extend(self, caller: int | None, timeout_s: float | timedelta | None) -> None:
        binding = self._current_binding()
        held = binding.table.find_own(
            caller or binding.owners.caller().number
        ) or raise_not_acquired_error(binding)
        held.extend(timeout_s)

    @override
    def _hold_class(self) -> type[L]:
        return cast("type[L]", HeldGroup if self._spec.is_group else HeldLock)

    def __call__(self, function: Callable[P, R]) -> Callable[P, R]:
        """Return a function that holds the lock during each call of ``function``.

        If ``function`` wraps a coroutine or generator function and returns its work unstarted, as
        ``contextmanager`` does, the call raises ``TypeError`` and counts as failed. If the
        wrapper returns a generator of its own, up to a million items are collected under the lock.

        Raises:
            TypeError: ``function`` is a coroutine function, which needs an asynchronous lock; or a
                generator function, whose body would run after the release.

        """
        check_decorated(function)

        @functools.wraps(function)
        def holding(*args: P.args, **kwargs: P.kwargs) -> R:
            with self:
                return finish_work(function, function(*args, **kwargs))

        return holding

    def unless_done(self, function: Callable[P, R]) -> Callable[P, R | None]:
        """Decorate ``function`` to run under the lock, and to be skipped if its work is done.

        Use this with a lock that has ``schedule``, ``once_for`` or ``once_per``. If the work has
        already succeeded, the call returns None instead of raising :class:`AlreadyDone`. The call
        still raises :class:`Overdue`, :class:`AttemptsExhausted` and :class:`JobPaused`, because in
        those cases nobody has done the work.
        """
        check_decorated(function)

        @functools.wraps(function)
        def holding(*args: P.args, **kwargs: P.kwargs) -> R | None:
            is_granted = False
            try:
                with self:
                    is_granted = True
                    return finish_work(function, function(*args, **kwargs))
            except AlreadyDone as done:
                if is_granted:  # the function itself raised it, about another lock
                    raise
                log.info("%s", done)
                return None

        return holding
