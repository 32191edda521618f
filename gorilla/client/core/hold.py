"""A hold as the program gets it, from its grant to its end: one logic for both faces."""

import enum
import inspect
import os
import time
import warnings
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from datetime import UTC, datetime, tzinfo
from functools import partial
from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol, TypeVar
from weakref import finalize, ref

from msgspec import UNSET, Raw, Struct, UnsetType, json
from typing_extensions import override

from gorilla import keep_old_names
from gorilla.client.calls.options import SUCCEEDED, ReleaseOptions, outcome_of
from gorilla.client.core.cleanup import CLEANUP_S, LockKeys, Work
from gorilla.client.core.exits import exit_code_of
from gorilla.client.core.extension import RELEASE_S, Extension, Group, Kind
from gorilla.client.core.keeper import Keeper, KeptHold
from gorilla.client.core.lease import Hold, LeaseState
from gorilla.client.core.owners import Registry
from gorilla.client.core.ports import OtherLoop
from gorilla.client.errors import ForkedError, GorillaError, LockLost, LossReason, Unavailable
from gorilla.client.log import log
from gorilla.durations import duration
from gorilla.wire.bodies import LockBody, ReleaseRequestBody
from gorilla.wire.names import composed

if TYPE_CHECKING:
    from gorilla.wire.sessions import SessionStateBody

T = TypeVar("T")

TURN_S: Final = 2.0
"""How long a call waits for an extension that is under way, on top of the time of an attempt
(seconds): one that a node does not answer is asked elsewhere after that."""

_MAY_BE_LEFT: Final = frozenset({LossReason.EXPIRED, LossReason.LIFETIME, LossReason.NOT_FOUND})
"""After these, the cluster may still hold one of several locks, or all for a moment longer."""

OnLost = Callable[[LockLost], object]
OnExtended = Callable[[Any], object]
"""Gets the ``HeldLock`` or ``HeldGroup`` of either face, and may be annotated as such."""
HoldRegistry = Registry["HoldBase"]


class Callbacks(Struct, frozen=True):
    on_lost: OnLost | None = None
    on_extended: OnExtended | None = None
    cancel_on_lost: bool = False


class HoldSpec(Protocol):
    """A request for a lock or a session."""

    @property
    def extends(self) -> bool:
        """Whether it is extended in the background."""

    @property
    def label(self) -> str | None:
        """What it is acquired once for."""


class Checkpoint(Struct, frozen=True):
    """The checkpoint of a lock, as its holder knows it; all is None if there is none."""

    json: str | None = None
    value: Any = None
    saved_by: str | None = None
    saved_at: str | None = None
    label: str | None = None


def _checkpoint_of(
    raw: Raw | UnsetType, saved_by: str | UnsetType, saved_at: str | UnsetType, label: str | None
) -> Checkpoint:
    if raw is UNSET or (value := json.decode(raw)) is None:
        return Checkpoint()
    return Checkpoint(bytes(raw).decode(), value, saved_by or None, saved_at or None, label)


class End(enum.Enum):
    """The ways in which a client stops keeping a hold."""

    RELEASED = enum.auto()
    """The caller sees to the release in the cluster, if one is needed."""
    INTERRUPTED = enum.auto()
    """Its release was interrupted; a cleanup repeats it."""
    COLLECTED = enum.auto()
    """Nothing can end its block any more; a cleanup releases it. The garbage collector may find
    that at any moment, so no lock is taken: this very thread may have it."""
    CLOSED = enum.auto()
    """Its client was closed, and had no time to release it: it is lost, and expires."""


class HeldView:
    """A hold, as its holder sees it.

    Its tokens and the time that it has left raise :class:`LockLost` once it is lost, and
    :class:`ForkedError` in another process than the one that acquired it.
    """

    _zone: tzinfo | None = None
    """The time zone of its schedule; None: that of this machine."""

    def __init__(self, extension: Extension, owner: str) -> None:
        self._extension = extension
        self._kind: Kind[Any] = extension.kind
        self._hold: Hold = extension.hold
        self._requester = extension.requester
        self._pid = os.getpid()
        self._label: str | None = None
        self._granted = extension.kind.locks
        """Only the grant has the checkpoints."""
        self._checkpoints: dict[str, Checkpoint] = {}
        self.owner = owner
        """The owner under which it is held."""
        self._pinned_in: ref[set[object]] | None = None
        """The set that keeps it alive until the program uses it; weak, to avoid a cycle."""

    @property
    def resource(self) -> str:
        """The lock's name; for several locks, all names; for a session, ``session NUMBER``."""
        return self._hold.resource

    @property
    def lost(self) -> LockLost | None:
        """The error that says why it is lost, or None; never raises."""
        return self._hold.look(self._requester.now_s())

    @property
    def trouble(self) -> Exception | None:
        """Why it could not be extended lately; None: nothing is wrong; never raises."""
        return self._hold.trouble

    def check(self) -> None:
        """Check that the lock is surely held at this moment.

        Raises:
            LockLost: It is lost, or was released.

        """
        if self._pinned_in is not None:
            self._unpin()
        self._check()

    def _unpin(self) -> None:
        """Stop keeping it alive: from now on, that is up to the program."""
        pinned_in, self._pinned_in = self._pinned_in, None
        pinned = None if pinned_in is None else pinned_in()
        if pinned is not None:
            pinned.discard(self)

    def _check(self) -> None:
        if os.getpid() != self._pid:
            raise ForkedError
        self._hold.check(self._requester.now_s())

    def _checkpoint(self, lock: LockBody) -> Checkpoint:
        known = self._checkpoints.get(lock.resource)
        if known is None:
            read = _checkpoint_of(
                lock.checkpoint,
                lock.checkpoint_saved_by,
                lock.checkpoint_saved_at,
                lock.checkpoint_label or None,
            )
            known = self._checkpoints.setdefault(lock.resource, read)
        return known

    def remaining(self) -> float:
        """Return for how many more seconds the lock is surely held, on the client's own clock.

        The time counts from the moment at which the last request that was answered was sent.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.remaining_s(self._requester.now_s())

    @override
    def __repr__(self) -> str:
        """Show its name, owner and state, without its secret."""
        standing = self._hold.standing
        left = f", {duration(self._hold.remaining_s(self._requester.now_s()))} left"
        end = left if standing is LeaseState.HELD and self.lost is None else ""
        return f"<{type(self).__name__} {self.resource!r} of {self.owner!r}: {standing.value}{end}>"

    @override
    def __reduce__(self) -> NoReturn:
        """Refuse to be copied: a copy would not be told when the lock is lost."""
        raise TypeError(
            f"a {type(self).__name__} can't be pickled or copied: pass its resource and "
            "fencing_token instead, and hold the lock in one process"
        )


class LockView(HeldView):
    """A lock, as its holder sees it."""

    @property
    def fencing_token(self) -> int:
        """The number of the grant; protected systems refuse smaller numbers than they have seen.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.fencing_token

    @property
    def token(self) -> str:
        """The secret that proves the hold; every extension replaces it.

        Raises:
            LockLost: The lock is lost.

        """
        self.check()
        return self._hold.secret

    @property
    def granted_at(self) -> str:
        """When it was granted, on the cluster's clock (UTC); of several locks, the first."""
        return self._kind.locks[0].created_at

    @property
    def release_requested(self) -> ReleaseRequestBody | None:
        """The request to release the lock, as of the last extension; None: there is none."""
        requests = (lock.release_requested for lock in self._kind.locks)
        return next((request for request in requests if request is not UNSET), None)

    @property
    def label(self) -> str | None:
        """The label, given or made by ``schedule`` or ``once_per``; None: there is none."""
        return self._label

    @property
    def once_for(self) -> str | None:
        """The same as ``label``."""
        return self._label

    @property
    def due_at(self) -> datetime | None:
        """The due time that this run is for, in the job's time zone; None: it has no schedule."""
        due_ms = self._granted[0].due_at_ms
        if due_ms is UNSET:
            return None
        return datetime.fromtimestamp(due_ms / 1_000, UTC).astimezone(self._zone)

    @property
    def checkpoint_is_current(self) -> bool:
        """Whether the checkpoint was saved for this very due time or label.

        Below cluster version 4, that is known only of a checkpoint that this hold has saved.
        """
        return self._label is not None and self._checkpoint(self._granted[0]).label == self._label

    @property
    def checkpoint(self) -> Any:  # noqa: ANN401  whatever the program saved
        """What was saved last, by this holder or an earlier one; None: there is no checkpoint."""
        return self._checkpoint(self._granted[0]).value

    @property
    def checkpoint_json(self) -> str | None:
        """The checkpoint as JSON, with its numbers as they were written."""
        return self._checkpoint(self._granted[0]).json

    @property
    def checkpoint_saved_by(self) -> str | None:
        """The owner that saved the checkpoint."""
        return self._checkpoint(self._granted[0]).saved_by

    @property
    def checkpoint_saved_at(self) -> str | None:
        """When the checkpoint was saved, on the cluster's clock (UTC)."""
        return self._checkpoint(self._granted[0]).saved_at


class GroupView(LockView):
    """Several locks that were granted at once, as their holder sees them."""

    @property
    def locks(self) -> tuple[LockBody, ...]:
        """Each lock, as the last answer described it.

        Raises:
            LockLost: They are lost.

        """
        self.check()
        return self._kind.locks

    @property
    def fencing_tokens(self) -> dict[str, int]:
        """The fencing token of each lock, by its name.

        Raises:
            LockLost: They are lost.

        """
        return {lock.resource: lock.fencing_token for lock in self.locks}

    @property
    def checkpoints(self) -> dict[str, Any]:
        """The checkpoint of each lock, or None, by its name; ``checkpoint`` is the first one's."""
        return {lock.resource: self._checkpoint(lock).value for lock in self._granted}


class HoldBase(HeldView):
    """A hold and its operations; each face adds how they are run.

    Attributes:
        _frame: The ``id`` of the frame with its ``with`` statement; 0: there is none.

    """

    def __init__(
        self,
        extension: Extension,
        wanted: HoldSpec,
        owner: str,
        keeper: Keeper,
        registered: HoldRegistry,
        wishes: Callbacks,
        keys: LockKeys = frozenset(),
    ) -> None:
        """Take over a grant; ``keys`` are those under which its locks are reserved."""
        super().__init__(extension, owner)
        self._keeper = keeper
        self._registry = registered
        self._callbacks = wishes
        self._keys = keys
        self._label = wanted.label and (self._granted[0].once_for or wanted.label)
        self._sequence = 0
        self._frame = 0
        self._first_loss: dict[None, object] = {}
        self._finalizer: finalize[..., HoldBase] | None = None
        reports_loss = wishes.on_lost is not None or wishes.cancel_on_lost
        is_timed = reports_loss or (wanted.extends and not self._is_kept_by_session)
        self._kept = KeptHold(
            extension,
            ref(self),
            extends=wanted.extends,
            is_timed=is_timed,
            reports_extensions=wishes.on_extended is not None or self._hold.is_session,
        )

    @property
    def _is_over(self) -> bool:
        """Whether it is lost, or was released; never raises."""
        return self.lost is not None or not self._hold.is_held

    @property
    def _is_settled(self) -> bool:
        """Whether it is over, and no release remains to be repeated."""
        return self._is_over and not self._extension.has_failed_release

    @property
    def _is_kept_by_session(self) -> bool:
        """Whether only its session keeps it alive."""
        return self._hold.timeout_s == inf

    # Its beginning

    async def _begin(self) -> None:
        """Register it, and give it to the keeper.

        Raises:
            ClosedError: The client is being closed.
            RuntimeError: No thread can be started.

        """
        self._registry.add(self._keys, self)
        if self._kept.is_timed and not self._is_kept_by_session:
            # A hold that the program forgot to release is not extended for ever.
            self._finalizer = finalize(self, _abandon, self._keeper, self._kept, self._pid)
            self._finalizer.atexit = False
        self._keeper.add(self._kept)

    def _hand_over(self) -> None:
        """Allow extensions in the background from now on: the program has it."""
        self._kept.is_handed_over = True

    def _extend_no_more(self) -> None:
        """Stop extensions in the background: it is about to be released, or to expire."""
        self._kept.is_handed_over = False

    # Calls of the program

    async def _lengthen(self, timeout_s: float | None) -> None:
        """Extend the hold now; ``timeout_s`` also applies to all later extensions."""
        self._check()
        if self._is_kept_by_session:
            return
        extension, deadline_s = self._extension, self._requester.settings.deadline_s
        async with self._turn():
            if timeout_s is None:
                timeout_s = self._hold.timeout_s
            elif 0 < timeout_s < inf:  # the cluster refuses any other, and all later ones then
                self._hold.timeout_s = timeout_s
            await extension.resolve(deadline_s)
            is_extended = await extension.send(extension.next_call(timeout_s), deadline_s)
            while extension.group_timeout_s_min:
                is_extended = await extension.send(extension.next_call(timeout_s), deadline_s)
        if is_extended and self._hold.is_held:
            await self._after_extension()

    async def _save(self, value: object, resource: str | None) -> None:
        """Save the checkpoint of a lock; None: of the first."""
        from gorilla.client.calls import results  # noqa: PLC0415  few programs use checkpoints

        raw, names = results.checkpoint_of(value), [lock.resource for lock in self._granted]
        wanted = composed(names[0] if resource is None else str(resource))
        if wanted not in map(composed, names):
            raise ValueError(f"resource: must be one of {', '.join(map(repr, names))}")
        extension, hold, now_s = self._extension, self._hold, self._requester.now_s
        if self._kept.extends and self._kept.is_timed and hold.next_extension_s() <= now_s():
            # Saves in a row would leave the keeper no turn.
            await self._extend_for_keeper()
        async with self._turn():
            await extension.resolve(self._requester.settings.deadline_s)
            self._check()
            lock = next(one for one in self._kind.locks if composed(one.resource) == wanted)
            # By the clock, so that it also grows if another program has had this very hold.
            self._sequence = max(self._sequence + 1, time.time_ns() // 1_000)
            saved = await extension.save(
                results.save(lock.resource, lock.token, raw, self._sequence)
            )
            self._checkpoints[lock.resource] = _checkpoint_of(
                raw, saved.saved_by, saved.saved_at, self._label
            )

    async def _extend_for_keeper(self) -> None:
        extension, hold = self._extension, self._hold
        async with self._turn():
            now_s = self._requester.now_s()
            if hold.next_extension_s() > now_s:
                return
            call = extension.next_call(hold.extension_timeout_s(now_s))
            is_extended = await extension.send(call, self._requester.settings.deadline_s)
        if is_extended and hold.is_held:
            await self._after_extension()

    async def _look_up(self) -> "LockBody | SessionStateBody":
        """Ask the cluster for its state."""
        async with self._turn():
            return await self._extension.status()

    @asynccontextmanager
    async def _turn(self) -> AsyncIterator[None]:
        """Exclude other requests about it; if it proves to be lost, tell the program at once."""
        self._check()
        extension, caller = self._extension, object()
        until_s = self._requester.now_s() + self._requester.settings.attempt_s + TURN_S
        try:
            if not await extension.queue_for_turn(caller, until_s):
                raise Unavailable("an extension or a save is under way, and gets no answer")
            self._check()
            yield
        except LockLost:
            extension.end_turn(caller)
            self._registry.remove(self._keys, self)
            if self._kept.is_timed:
                self._nudge()
            elif (lost := self.lost) is not None:
                await self._tell_lost(lost)
            raise
        finally:
            extension.end_turn(caller)

    # News for the program

    def _nudge(self) -> None:
        """Make the keeper look at it at once, and report it if it is lost."""
        if (lost := self.lost) is not None:
            self._keeper.report_loss(self._kept, lost)
        elif self._kept.is_timed:
            self._keeper.update(self._kept)

    def _compare(self, left_s: Mapping[int, float], sent_s: float) -> None:
        """Take the state of its session; as :meth:`Extension.confirm_by_session`."""
        self._extension.confirm_by_session(left_s, sent_s)
        if self.lost is not None:
            self._nudge()

    def _note_ended(self, endpoint: str, numbers: set[int]) -> None:
        """Learn that the holds with these fencing tokens have ended at that node; for tests."""
        is_meant = any(lock.fencing_token in numbers for lock in self._kind.locks)
        if is_meant and not self._is_over and endpoint in self._requester.settings.endpoints:
            self._hold.lose(LossReason.NOT_FOUND)
            self._nudge()

    async def _after_extension(self) -> None:
        await self._call_back("on_extended", self._callbacks.on_extended, self)

    async def _tell_lost(self, error: LockLost) -> None:
        """Tell the program that it is lost; of all calls, in whatever threads, only one does."""
        caller = object()
        if self._first_loss.setdefault(None, caller) is not caller:
            return
        await self._pass_on(error)
        log.warning("%s", error)
        self._registry.remove(self._keys, self)
        await self._call_back("on_lost", self._callbacks.on_lost, error)

    async def _pass_on(self, error: LockLost) -> None:
        """Do what else its loss requires, before the program is told."""

    async def _call_back(
        self, name: str, callback: Callable[[T], object] | None, argument: T
    ) -> None:
        if callback is None:
            return
        try:
            result = callback(argument)
            if inspect.isawaitable(result):
                await result
        except Exception:
            log.exception("%s failed for %s", name, self.resource)

    # Its end

    def _end_as(self, how: End) -> Extension:
        """Stop keeping it; return what it takes to release it."""
        if how is End.CLOSED:
            self._hold.lose(LossReason.CLOSED)
        self._hold.released()
        self._keeper.remove(self._kept)
        if how is End.COLLECTED:
            self._registry.cleanup.start_from_finalizer(self._release_briefly, self._keys)
            return self._extension
        if self._finalizer is not None:
            self._finalizer.detach()
        self._unpin()
        self._keeper.cancel_jobs(self._kept)
        self._registry.remove(self._keys, self)
        if how is End.INTERRUPTED:
            self._registry.cleanup.start(self._release_briefly(), self._keys)
        return self._extension

    def _release_briefly(self) -> Work:
        return self._extension.release(self._registry.cleanup.uncertain, CLEANUP_S)

    def _conclude(self, options: ReleaseOptions, checkpoint: object = UNSET) -> Exception | None:
        """Note what its release is to tell the cluster; nothing is noted once it is over.

        The repetition of a failed release tells the same, unless it is given something else.

        Returns:
            The error of an invalid argument, if any. Raised, it would count as an interruption.

        """
        try:
            outcome, raw = outcome_of(options), None
            if checkpoint is not UNSET:
                from gorilla.client.calls import results  # noqa: PLC0415  few use checkpoints

                if isinstance(self._kind, Group):
                    return ValueError("checkpoint: for several locks, call save_checkpoint() first")
                raw = results.checkpoint_of(checkpoint)
        except (TypeError, ValueError) as invalid:
            return invalid
        is_corrected = self._extension.has_failed_release and (options or raw is not None)
        if is_corrected or not self._is_over:
            self._extension.outcome, self._extension.checkpoint = outcome, raw
        return None

    async def _let_go(self, *, failed: bool = False, joins: bool = False) -> None:  # noqa: ARG002
        """Release the hold; ``failed`` says that the work under it failed. ``joins`` is ignored.

        Raises:
            LockLost: It was lost before.
            GorillaError: The release failed, or its outcome is unknown; it can be repeated.

        """
        if os.getpid() != self._pid:
            raise ForkedError
        extension, cleanup = self._extension, self._registry.cleanup
        if failed and not self._is_over:
            self._conclude({"failed": True})
        if not self._hold.is_held:
            await cleanup.wait(self._keys)  # it may be repeating an interrupted release
        was_held, deadline_s = not self._is_over, self._release_s()
        try:
            self._end_as(End.RELEASED)
            if was_held or extension.has_failed_release:
                await extension.release(cleanup.uncertain, deadline_s, checks=True)
            elif self._may_be_left():
                await self._release_briefly()
        except GorillaError:
            if self._hold.error is None:
                raise
        finally:
            await self._keeper.join_callbacks(self._kept)
        if self._hold.error is not None:
            raise self._hold.error

    def _may_be_left(self) -> bool:
        """Return whether the cluster may still have it, or a part of it, although it is lost."""
        lost, session = self._hold.error, self._hold.session
        if lost is None or self._extension.is_gone:
            return False
        return lost.reason in _MAY_BE_LEFT or (session is not None and session.is_held)

    def _release_s(self) -> float:
        """Return how long its release may take; longer if work would be repeated without it."""
        extension = self._extension
        if extension.checkpoint is None and not (self._label and extension.has_succeeded):
            return RELEASE_S
        left_s = self._hold.remaining_s(self._requester.now_s())
        return max(RELEASE_S, min(self._requester.settings.deadline_s, left_s))

    async def _end_block(self, error: BaseException | None) -> None:
        """End the block that it was held for; ``error`` is the exception that ended it, if any.

        Raises:
            LockLost: The lock was lost meanwhile, and ``error`` is None or an exit with code 0.

        """
        if os.getpid() != self._pid:
            # A child's copy: the hold is the parent's.
            if error is None:
                raise ForkedError
            return
        if error is not None:
            error = self._note_failure(error)
        if error is None and self._label is not None:
            if not self._is_over:
                self._conclude({"outcome": SUCCEEDED})
            elif self.lost is None and not self._extension.outcome:
                log.warning(
                    "%s was released inside its block without an outcome, so %r may run again: "
                    "release it with outcome='succeeded', or leave that to the block",
                    self.resource,
                    self._label,
                )
        try:
            await self._let_go()
        except LockLost as found:
            if error is None:
                raise
            if found is not error:
                error.add_note(f"{found}")
        except GorillaError as trouble:
            left_s = max(0.0, self._hold.until_s - self._requester.now_s())
            log.warning(
                "%s could not be released (%s); it expires in about %s%s",
                self.resource,
                trouble,
                "the time of its session" if self._is_kept_by_session else duration(left_s),
                f", and {self._label!r} may run again" if self._extension.has_succeeded else "",
            )

    def _note_failure(self, error: BaseException) -> BaseException | None:
        """Note how ``error`` has ended the work, and return it; None if it is an exit with 0."""
        code = exit_code_of(error)
        if code == 0:
            return None
        if not self._is_over:
            self._conclude({"failed": True, "exit_code": code})
        return error

    def _interrupted(self, error: BaseException) -> None:
        """Release it after ``error`` interrupted its end, unless that is an error of the client."""
        if not isinstance(error, GorillaError | OtherLoop) and os.getpid() == self._pid:
            self._end_as(End.INTERRUPTED)

    def _forsake(self) -> None:
        """Release it from the garbage collector, if it is still held."""
        if self._hold.is_held and os.getpid() == self._pid:
            self._end_as(End.COLLECTED)

    if not TYPE_CHECKING:  # a type checker would accept every name

        def __getattr__(self, name: str) -> object:
            """Serve the internals that had no underscore up to 0.3.0."""
            former = _FORMER_MEMBERS.get(name)
            if former is None:
                return object.__getattribute__(self, name)
            member = former(self)
            warnings.warn(
                f"{type(self).__name__}.{name} is internal: use the members in "
                "docs/reference/client.md, such as release() of a lock or end() of a session",
                DeprecationWarning,
                stacklevel=2,
            )
            return member


_FORMER_MEMBERS: Final[dict[str, Callable[[HoldBase], object]]] = {
    **{
        name: attrgetter(f"_{name}")
        for name in (
            "adopt", "after_extension", "begin", "cancels", "compare", "conclude", "end_as",
            "end_block", "extend_no_more", "forsake", "frame", "hand_over", "hold", "interrupted",
            "is_kept_by_session", "is_over", "lengthen", "let_go", "look_up", "note_ended", "nudge",
            "pass_on", "pinned_in", "save", "tell_lost",
        )
    },
    "discard": lambda held: partial(held._end_as, End.RELEASED),
    "drop": lambda held: partial(held._end_as, End.CLOSED),
    "finish": attrgetter("_end_block"),
    "name": attrgetter("resource"),
}  # fmt: skip


def _abandon(keeper: Keeper, kept: KeptHold, pid: int) -> None:
    if os.getpid() != pid:
        return  # a child's copy: its parent keeps it
    keeper.remove(kept)
    hold = kept.extension.hold
    if hold.is_held and (hold.session is None or hold.session.is_held):
        message = f"{hold.resource!r} was not released: it is no longer extended, and expires"
        log.warning("%s (the program has no reference to it any more)", message)
        warnings.warn(message, ResourceWarning, stacklevel=2)


keep_old_names(__name__)
